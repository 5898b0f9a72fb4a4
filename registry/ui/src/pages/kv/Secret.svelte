<script lang="ts">
  import { words } from "../../lib/words";
  import Icon from "../../parts/Icon.svelte";
  import Hex from "./Hex.svelte";
  import type { Entry } from "./store";

  /** A secret value, masked until the user asks for it. */
  const { entry, value, text }: { entry: Entry; value: Uint8Array; text: string | null } = $props();

  const t = words(
    { title: "Secret value", show: "Show the value", hide: "Hide", denied: "Showing it needs the permission key:read-secret." },
    { title: "机密值", show: "显示值", hide: "隐藏", denied: "显示此值需要 key:read-secret 权限。" },
  );

  let isShown = $state(false);
</script>

<section class="card">
  <header>
    <Icon name="sessions" />
    <h2>{t("title")}</h2>
    {#if entry.Value}
      <button class="button push" onclick={() => (isShown = !isShown)}><Icon name="eye" size={16} />{t(isShown ? "hide" : "show")}</button>
    {:else}
      <span class="faint push">{t("denied")}</span>
    {/if}
  </header>
  {#if !isShown}
    <pre class="inside faint" aria-hidden="true">••••••••••••</pre>
  {:else if text === null}
    <Hex {value} />
  {:else}
    <pre class="inside">{text}</pre>
  {/if}
</section>
