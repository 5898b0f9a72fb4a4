<script lang="ts">
  import { readable } from "../../lib/access/rights";
  import type { Triage } from "../../lib/capacity";
  import { ofService, worst } from "../../lib/health";
  import { router } from "../../lib/router.svelte";
  import { language } from "../../lib/words";
  import Icon from "../../parts/Icon.svelte";
  import type { Summary } from "./state.svelte";
  import { t } from "./words";

  /** The totals, with the share of failing services and nodes. */
  const { summary, triage }: { summary: Summary; triage: Triage | undefined } = $props();

  /** For each failing service and node, whether it is critical. */
  const services = $derived(triage?.FailingServices.map((each) => ofService(worst([each.Status]), each.Healthy, each.Instances) === "critical"));
  const nodes = $derived(triage?.FailingNodes.map((each) => each.Status === "critical"));

  const seesNodes = $derived(readable("node") !== "none");
  const seesInstances = $derived(seesNodes && readable("service") !== "none");

  const counts = $derived([
    { page: "services", icon: "services", name: "services", count: summary.Services, failing: services, isSeen: seesInstances },
    { page: "services", icon: "copy", name: "instances", count: summary.Instances, failing: undefined, isSeen: seesInstances },
    { page: "nodes", icon: "nodes", name: "nodes", count: summary.Nodes, failing: nodes, isSeen: seesNodes },
    { page: "kv", icon: "kv", name: "keys", count: summary.Keys, failing: undefined, isSeen: readable("key") !== "none" },
  ] as const);
</script>

<ul class="counts">
  {#each counts as { page, icon, name, count, failing, isSeen } (name)}
    <li>
      <a class="card" href={router.to(page)}>
        <span class="label"><Icon name={icon} size={16} />{t(name)}</span>
        <strong>{isSeen ? count.toLocaleString(language) : "–"}{name === "keys" && summary.HasMoreKeys ? "+" : ""}</strong>
        <svg class="bar" viewBox="0 0 100 1" preserveAspectRatio="none" aria-hidden="true">
          {#if isSeen && failing && count && (name !== "services" || summary.Instances)}
            <rect class="good" width="100" height="1" />
            <rect class="warn" width={(failing.length / count) * 100} height="1" />
            <rect class="bad" width={(failing.filter(Boolean).length / count) * 100} height="1" />
          {/if}
        </svg>
      </a>
    </li>
  {/each}
</ul>

<style>
  .counts { display: grid; gap: 1rem; grid-template-columns: repeat(4, minmax(0, 1fr)); }
  a { display: grid; overflow: hidden; padding: 0.8rem 1rem 0; color: var(--text); }
  a:hover { text-decoration: none; border-color: var(--accent); }
  .label { display: flex; align-items: center; gap: 0.5rem; color: var(--faint); font-weight: 550; }
  strong { font-size: 1.9rem; line-height: 1.35; font-weight: 650; letter-spacing: -0.02em; font-variant-numeric: tabular-nums; }
  .bar { width: calc(100% + 2rem); height: 3px; margin: 0.35rem -1rem 0; }
  .good { fill: var(--good); }
  .warn { fill: var(--warn); }
  .bad { fill: var(--bad); }
  @media (max-width: 40rem) {
    .counts { grid-template-columns: repeat(2, minmax(0, 1fr)); gap: 0.6rem; }
    strong { font-size: 1.5rem; }
  }
</style>
