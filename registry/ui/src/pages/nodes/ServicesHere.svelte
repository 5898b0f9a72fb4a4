<script lang="ts">
  import { endpoint, healthOf, worstFirst, type Node } from "../../lib/catalog";
  import { HEALTHS } from "../../lib/health";
  import { router } from "../../lib/router.svelte";
  import { collator } from "../../lib/shown";
  import Kind from "../../parts/catalog/Kind.svelte";
  import HealthBadge from "../../parts/HealthBadge.svelte";
  import LongList from "../../parts/LongList.svelte";
  import { t } from "./words";

  /** The services on a node, each linked to its instance. */
  const { node }: { node: Node } = $props();

  const rows = $derived(
    node.Services.map((service) => {
      // A failing node check also fails the service.
      const checks = node.Checks.filter((each) => !each.ServiceID || each.ServiceID === service.ID);
      return { service, health: healthOf(checks), output: worstFirst(checks)[0]?.Output ?? "" };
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
      {#snippet row({ service, health, output })}
        <a class="line" href={router.to("services", service.Service, { open: `${node.Node}/${service.ID}` })}>
          <HealthBadge {health} />
          <span class="name"><strong class="cut">{service.ID}</strong><Kind kind={service.Kind} /></span>
          <span class="mono cut">{endpoint(service.Address || node.Address, service.Port)}</span>
          <span class={["output cut small", health]}>{output}</span>
        </a>
      {/snippet}
    </LongList>
  {:else}
    <p class="inside faint">{t("noServices")}</p>
  {/if}
</section>

<style>
  .line { display: grid; grid-template-columns: 6.5rem minmax(0, 1fr) minmax(0, 0.9fr) minmax(0, 1.3fr); gap: 0.9rem; align-items: center; width: 100%; height: 100%; padding: 0 1rem; color: var(--text); }
  .line:hover { text-decoration: none; }
  .name { display: flex; gap: 0.6rem; align-items: center; min-width: 0; }
  .output { color: var(--faint); }
  .critical { color: var(--bad); }
  .warning { color: var(--warn); }
  @media (max-width: 60rem) {
    .line { grid-template-columns: 6.2rem minmax(0, 1fr) minmax(0, 1fr); gap: 0.6rem; padding: 0 0.75rem; }
    .output { display: none; }
  }
</style>
