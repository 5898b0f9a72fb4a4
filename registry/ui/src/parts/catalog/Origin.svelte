<script lang="ts">
  import type { Histories } from "../../lib/capacity";
  import { agentOf, gossip, type Check } from "../../lib/catalog";
  import Since from "./Since.svelte";
  import { t } from "./words";

  /** What maintains the registration of an instance: a lease, an agent, or nothing. */
  const { node, checks, histories }: { node: string; checks: readonly Check[]; histories: Histories } = $props();

  const agent = $derived(agentOf(checks));
</script>

{#if checks.some((each) => each.Type === "lease")}
  <p>{t("lease")}</p>
{:else}
  <p class={agent}>
    {t(agent, { node })}
    {#if agent === "silent"}<span class="faint"><Since past={histories.ofCheck(gossip(checks))} /></span>{/if}
  </p>
{/if}

<style>
  p { overflow-wrap: anywhere; }
  .silent { color: var(--bad); }
</style>
