<script lang="ts">
  import { copy } from "../lib/clipboard";
  import { attempt } from "../lib/toasts.svelte";
  import { words } from "../lib/words";
  import Icon from "./Icon.svelte";

  /** A button that copies a text. `label` appears next to the icon. */
  const { text, label = "", title = "" }: { text: string; label?: string; title?: string } = $props();

  const t = words({ copy: "Copy", copied: "Copied" }, { copy: "复制", copied: "已复制" });

  const SHOWN_MS = 1500;
  let isCopied = $state(false);

  async function run(): Promise<void> {
    if (!(await attempt(() => copy(text)))) return;
    isCopied = true;
    setTimeout(() => (isCopied = false), SHOWN_MS);
  }

  const name = $derived(isCopied ? t("copied") : title || t("copy"));
</script>

<button class={["button bare", !label && "square", isCopied && "copied"]} title={name} aria-label={label ? `${name}: ${label}` : name} onclick={run}>
  {#if label}<span class="cut">{label}</span>{/if}
  <Icon name={isCopied ? "check" : "copy"} size={15} />
</button>

<style>
  .button { min-height: 1.9rem; min-width: 0; max-width: 100%; color: var(--faint); }
  .button:not(.square) { padding: 0.15rem 0.5rem; font-weight: 500; }
  .square { width: 1.9rem; }
  .button:hover { color: var(--text); }
  .copied, .copied:hover { color: var(--good); }
</style>
