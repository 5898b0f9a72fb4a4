<script lang="ts">
  import { t } from "./words";

  /** Marks a proxy or gateway. */
  const { kind = "", proxied = "" }: { kind?: string | undefined; proxied?: string | undefined } = $props();

  const text = $derived(
    kind.endsWith("gateway") ? t("gateway") : proxied ? t("proxyFor", { name: proxied }) : t("proxy"),
  );
</script>

{#if kind}<span class="cut" title={kind}>{text}</span>{/if}

<style>
  span { flex-shrink: 0; max-width: 60%; padding: 0.02rem 0.45rem; border: 1px solid var(--line); border-radius: 5px; color: var(--faint); font-size: 0.85em; font-weight: 550; }
</style>
