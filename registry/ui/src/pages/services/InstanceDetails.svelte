<script lang="ts">
  import type { Histories } from "../../lib/capacity";
  import { isOfServers } from "../../lib/catalog";
  import { router } from "../../lib/router.svelte";
  import CheckList from "../../parts/catalog/CheckList.svelte";
  import Origin from "../../parts/catalog/Origin.svelte";
  import Pairs from "../../parts/catalog/Pairs.svelte";
  import Copy from "../../parts/Copy.svelte";
  import SteeringButtons from "../../parts/steering/SteeringButtons.svelte";
  import type { Steering } from "../../parts/steering/steering.svelte";
  import type { Row } from "./instance";
  import { t } from "./words";

  /** The checks, properties, origin and actions of an instance. */
  const { row, histories, steering }: { row: Row; histories: Histories; steering: Steering } = $props();

  const { Node, Service, Checks } = $derived(row.instance);
  const own = $derived(Checks.filter((each) => each.ServiceID));
  const ofNode = $derived(Checks.filter((each) => !each.ServiceID));
  const node = $derived(Node.Node);
  const weights = $derived(Service.Weights);
  /** The most specific first. An id may be on several nodes, so a new drain or weight also names the node. */
  const targets = $derived([node, ""].map((Node) => ({ Service: Service.Service, ServiceID: Service.ID, Node })));
</script>

<div class="details">
  <div class="stack">
    <section><h2>{t("checks")}</h2><CheckList checks={own} {histories} /></section>
    {#if ofNode.length}<section><h2>{t("nodeChecks")}</h2><CheckList checks={ofNode} {histories} /></section>{/if}
  </div>
  <div class="stack">
    <section>
      <dl>
        <dt>{t("id")}</dt><dd><Copy text={Service.ID} label={Service.ID} /></dd>
        <dt>{t("address")}</dt><dd><Copy text={row.endpoint} label={row.endpoint} /></dd>
        <dt>{t("node")}</dt><dd><a href={router.to("nodes", node)}>{node}</a></dd>
        {#if Service.Tags?.length}<dt>{t("tags")}</dt><dd>{Service.Tags.join(", ")}</dd>{/if}
        {#if weights.Passing !== 1 || weights.Warning !== 1}
          <dt>{t("weights")}</dt><dd>{t("weightsText", { passing: weights.Passing, warning: weights.Warning })}</dd>
        {/if}
      </dl>
    </section>
    {#if Object.keys(Service.Meta ?? {}).length}
      <section><h2>{t("metadata")}</h2><Pairs pairs={Service.Meta ?? {}} /></section>
    {/if}
    <section>
      <h2>{t("why")}</h2>
      <Origin {node} checks={Checks} {histories} />
    </section>
    {#if !isOfServers(Service)}
      <div class="row">
        {#each ["drain", "weight"] as const as only}<SteeringButtons {steering} {only} target={steering.deciding(only, targets)} weight={weights.Passing} />{/each}
      </div>
    {/if}
  </div>
</div>

<style>
  .details { display: grid; grid-template-columns: minmax(0, 1.7fr) minmax(0, 1fr); gap: 1.25rem 2rem; padding: 0.9rem 1rem 1.25rem 2.9rem; align-items: start; }
  h2 { margin-bottom: 0.4rem; font-size: 0.88em; color: var(--faint); }
  dl { display: grid; grid-template-columns: max-content minmax(0, 1fr); gap: 0.2rem 0.9rem; align-items: baseline; }
  dt { color: var(--faint); }
  dd { min-width: 0; overflow-wrap: anywhere; }
  dd :global(.button.bare) { min-height: 0; margin: 0 -0.5rem; padding-block: 0; color: var(--text); }
  @media (max-width: 60rem) {
    .details { grid-template-columns: minmax(0, 1fr); padding: 0.75rem; }
  }
</style>
