<script lang="ts">
  import { identity } from "../../lib/access/identity.svelte";
  import { connection } from "../../lib/connection.svelte";
  import { router } from "../../lib/router.svelte";
  import Dialog from "../Dialog.svelte";
  import Notice from "../Notice.svelte";
  import SignIn from "./SignIn.svelte";
  import { t } from "./words";

  /** Explains a denial, by default that of the page's connection. Shows nothing without one. */
  const { reason = connection.condition === "denied" ? connection.reason : "" }: { reason?: string } = $props();

  let open = $state(false);
</script>

{#if reason}
  <Notice kind="warn" icon="shield" title={t("denied")}>
    <p>{reason}</p>
    {#if identity().token}
      <a class="button" href={router.to("access")}>{t("rights")}</a>
    {:else}
      <button class="button" onclick={() => (open = true)}>{t("signIn")}</button>
      <Dialog bind:open title={t("signIn")}><SignIn /></Dialog>
    {/if}
  </Notice>
{/if}
