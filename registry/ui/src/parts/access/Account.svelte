<script lang="ts">
  import { identity } from "../../lib/access/identity.svelte";
  import { signOut } from "../../lib/access/session";
  import { router } from "../../lib/router.svelte";
  import Dialog from "../Dialog.svelte";
  import Icon from "../Icon.svelte";
  import SignIn from "./SignIn.svelte";
  import { t } from "./words";

  /** The part of the menu for signing in and out. */
  const { token } = identity();
  let open = $state(false);
</script>

{#if token}
  <div>
    <small class="faint">{t("signedIn")}</small>
    <a class="cut" href={router.to("access")} title={token.description}>{token.description || token.accessor}</a>
  </div>
  <button class="button" onclick={signOut}>{t("signOut")}</button>
{:else}
  <button class="button" onclick={() => (open = true)}><Icon name="kv" size={16} />{t("signIn")}</button>
  <Dialog bind:open title={t("signIn")}><SignIn /></Dialog>
{/if}

<style>
  a { display: block; font-weight: 600; }
</style>
