<script lang="ts">
  import type { Histories } from "../../lib/capacity";
  import { agentOf, gossip, type Check } from "../../lib/catalog";
  import type { Origin } from "./origins";
  import Since from "./Since.svelte";
  import { t } from "./words";

  /** The origin of a service's registration, and whether its agent still maintains it. */
  const { node, checks, histories, origin }: { node: string; checks: readonly Check[]; histories: Histories; origin?: Origin | undefined } = $props();

  const agent = $derived(agentOf(checks));
  const source = $derived(origin?.Source === "http" && origin.Detail ? "httpFrom" : origin?.Source);
</script>

{#if checks.some((each) => each.Type === "lease")}
  <p>{t("lease")}</p>
{:else}
  {#if source}<p>{t(source, { node, detail: origin?.Detail ?? "" })}</p>{/if}
  <p class={agent}>
    {t(agent, { node })}
    {#if agent === "silent"}<span class="faint"><Since past={histories.ofCheck(gossip(checks))} /></span>{/if}
  </p>
{/if}

<style>
  p { overflow-wrap: anywhere; }
  .silent { color: var(--bad); }
</style>
