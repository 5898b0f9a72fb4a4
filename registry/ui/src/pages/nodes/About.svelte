<script lang="ts">
  import type { Histories } from "../../lib/capacity";
  import { agentOf, gossip, metaOf, type Node } from "../../lib/catalog";
  import { language } from "../../lib/words";
  import AgentState from "../../parts/catalog/AgentState.svelte";
  import Pairs from "../../parts/catalog/Pairs.svelte";
  import Since from "../../parts/catalog/Since.svelte";
  import Copy from "../../parts/Copy.svelte";
  import { t as steeringText } from "../../parts/steering/words";
  import { tripsToServers } from "./trips";
  import { t } from "./words";

  /** The properties of a node and its round-trip times. */
  const { node, histories }: { node: Node; histories: Histories } = $props();

  const name = $derived(node.Node);
  const agent = $derived(agentOf(node.Checks));
  const trips = $derived(agent === "none" ? [] : tripsToServers(name));
  const ms = (value: number) => value.toLocaleString(language, { maximumSignificantDigits: 2 });
</script>

<section class="card">
  <header><h2>{t("about")}</h2></header>
  <div class="inside stack">
    <dl>
      {#if node.Address}<dt>{t("address")}</dt><dd><Copy text={node.Address} label={node.Address} /></dd>{/if}
      {#if node.Locality?.Zone}<dt>{steeringText("Zone")}</dt><dd>{node.Locality.Zone}</dd>{/if}
      <dt>{t("agent")}</dt>
      <dd><AgentState node={name} {agent} /> {#if agent === "silent"}<span class="faint small"><Since past={histories.ofCheck(gossip(node.Checks))} /></span>{/if}</dd>
      {#if node.ID}<dt>{t("id")}</dt><dd><Copy text={node.ID} label={node.ID} /></dd>{/if}
    </dl>
    {#if Object.keys(metaOf(node)).length}
      <div><h3>{t("metadata")}</h3><Pairs pairs={metaOf(node)} /></div>
    {/if}
    {#await trips then found}
      {#if found.length}
        <div>
          <h3>{t("trips")}</h3>
          <Pairs pairs={Object.fromEntries(found.map((each) => [each.node, t("ms", { ms: ms(each.ms) })]))} />
        </div>
      {/if}
    {:catch}<!-- Without an answer no times are shown. -->{/await}
  </div>
</section>

<style>
  dl { display: grid; grid-template-columns: max-content minmax(0, 1fr); gap: 0.2rem 0.9rem; align-items: baseline; }
  dt { color: var(--faint); }
  dd { min-width: 0; }
  dd :global(.button.bare) { min-height: 0; margin: 0 -0.5rem; padding-block: 0; color: var(--text); }
  h3 { margin-bottom: 0.3rem; font-size: 0.88em; color: var(--faint); }
</style>
