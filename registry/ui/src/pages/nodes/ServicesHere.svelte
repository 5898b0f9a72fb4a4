<script lang="ts">
  import type { Histories } from "../../lib/capacity";
  import { endpoint, healthOfInstance, worstFirst, type Node } from "../../lib/catalog";
  import { HEALTHS } from "../../lib/health";
  import { router } from "../../lib/router.svelte";
  import { collator } from "../../lib/shown";
  import Empty from "../../parts/access/Empty.svelte";
  import Flapping from "../../parts/catalog/Flapping.svelte";
  import Kind from "../../parts/catalog/Kind.svelte";
  import Since from "../../parts/catalog/Since.svelte";
  import HealthBadge from "../../parts/HealthBadge.svelte";
  import LongList from "../../parts/LongList.svelte";
  import { t } from "./words";

  /** The services on a node, each linked to its instance. */
  const { node, histories }: { node: Node; histories: Histories } = $props();

  const rows = $derived(
    node.Services.map((service) => {
      // A failing node check also fails the service.
      const checks = node.Checks.filter((each) => !each.ServiceID || each.ServiceID === service.ID);
      return { service, checks, health: healthOfInstance(service, checks), output: worstFirst(checks)[0]?.Output ?? "" };
    }).sort(
      (a, b) =>
        HEALTHS.indexOf(a.health) - HEALTHS.indexOf(b.health) || collator.compare(a.service.ID, b.service.ID),
    ),
  );
</script>

<section class="card">
  <header><h2>{t("services")}</h2><span class="faint">{rows.length || ""}</span></header>
  {#if rows.length}
    <LongList items={rows} id={(row) => row.service.ID} label={t("services")}>
      {#snippet row({ service, checks, health, output })}
        {const past = $derived(histories.ofInstance(checks))}
        <a class="line" href={router.to("services", service.Service, { open: `${node.Node}/${service.ID}` })}>
          <HealthBadge {health} />
          <span class="name"><strong class="cut">{service.ID}</strong><Kind kind={service.Kind} /><Flapping {past} /></span>
          <span class="mono cut">{endpoint(service.Address || node.Address, service.Port)}</span>
          <span class={["output cut small", health]}>{output}</span>
          <span class="since faint small number"><Since {past} /></span>
        </a>
      {/snippet}
    </LongList>
  {:else}
    <Empty of="service"><p class="inside faint">{t("noServices")}</p></Empty>
  {/if}
</section>

<style>
  .line { display: grid; grid-template-columns: 7.5rem minmax(0, 1.1fr) minmax(0, 1fr) minmax(0, 1fr) 6.5rem; gap: 0.9rem; align-items: center; width: 100%; height: 100%; padding: 0 1rem; color: var(--text); }
  .line:hover { text-decoration: none; }
  .name { display: flex; gap: 0.6rem; align-items: center; min-width: 0; }
  .output { color: var(--faint); }
  .critical { color: var(--bad); }
  .warning { color: var(--warn); }
  @media (max-width: 60rem) {
    .line { grid-template-columns: 7.2rem minmax(0, 1fr) minmax(0, 1fr); gap: 0.6rem; padding: 0 0.75rem; }
    .output, .since { display: none; }
  }
</style>
