<script lang="ts">
  import { agentOf, gossip, type Check } from "../../lib/catalog";
  import Ago from "../Ago.svelte";
  import type { Origin } from "./origins";
  import { t } from "./words";

  /** The origin of a service's registration, and whether its agent still maintains it. */
  const { node, checks, origin }: { node: string; checks: readonly Check[]; origin?: Origin | undefined } = $props();

  const agent = $derived(agentOf(checks));
  const source = $derived(origin?.Source === "http" && origin.Detail ? "httpFrom" : origin?.Source);
</script>

{#if source}<p>{t(source, { node, detail: origin?.Detail ?? "" })}</p>{/if}
<p class={agent}>
  {t(agent, { node })}
  {#if agent === "silent"}<span class="faint">(<Ago index={gossip(checks)?.ModifyIndex ?? 0} />)</span>{/if}
</p>

<style>
  p { overflow-wrap: anywhere; }
  .silent { color: var(--bad); }
</style>
