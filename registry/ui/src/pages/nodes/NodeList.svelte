<script lang="ts">
  import { get } from "../../lib/api";
  import type { CheckState } from "../../lib/capacity";
  import { agentOf, healthOf, metaOf, type Agent, type Node } from "../../lib/catalog";
  import { searchable, textFilter } from "../../lib/filter";
  import { HEALTHS, withDrain, type Health } from "../../lib/health";
  import { chosenOrder, inOrder, type Column } from "../../lib/order";
  import { Reloaded } from "../../lib/reloaded.svelte";
  import { router } from "../../lib/router.svelte";
  import { collator } from "../../lib/shown";
  import Empty from "../../parts/access/Empty.svelte";
  import AgentState from "../../parts/catalog/AgentState.svelte";
  import Flapping from "../../parts/catalog/Flapping.svelte";
  import Since from "../../parts/catalog/Since.svelte";
  import HealthBadge from "../../parts/HealthBadge.svelte";
  import HealthFilter from "../../parts/HealthFilter.svelte";
  import LongList from "../../parts/LongList.svelte";
  import Notice from "../../parts/Notice.svelte";
  import SteeringButtons from "../../parts/steering/SteeringButtons.svelte";
  import SteeringLists from "../../parts/steering/SteeringLists.svelte";
  import { Steering } from "../../parts/steering/steering.svelte";
  import SortButton from "../../parts/SortButton.svelte";
  import TextFilter from "../../parts/TextFilter.svelte";
  import { followWithTimeline } from "../timeline/feed.svelte";
  import { t } from "./words";

  /** An item of the topic `node-summaries`. `Checks` has only the node's own checks. */
  interface Summary extends Omit<Node, "ID" | "Services"> {
    IsServer: boolean;
    ServiceCount: number;
    FailingCount: number;
    DrainedCount: number;
    Zone: string;
  }

  interface Row {
    node: Summary;
    /** The health of the node's own checks. Failing services are counted separately. */
    health: Health;
    /** The filters that show the node. "drained" also shows a node with some drained instances. */
    healths: Health[];
    agent: Agent;
    isServer: boolean;
    services: number;
    failing: number;
    meta: string;
    text: string;
  }

  const steering = new Steering();
  const notable = new Reloaded(() => get<CheckState[]>("/v1/internal/ui/health/nodes"));
  const states = $derived(new Map(notable.value?.map((each) => [each.Node.toLowerCase(), each])));
  const { nodes } = followWithTimeline<{ nodes: Summary }>({ nodes: "node-summaries" }, { onConnect: notable.reload, onChange: notable.reload });

  function rowOf(node: Summary): Row {
    const meta = Object.entries(metaOf(node)).map(([name, value]) => `${name}=${value}`).join(" · ");
    const isDrained = steering.isDrained(node.Node, node.Zone);
    const health = withDrain(healthOf(node.Checks), isDrained);
    return {
      node,
      health,
      healths: health !== "drained" && (isDrained || node.DrainedCount) ? [health, "drained"] : [health],
      agent: agentOf(node.Checks),
      isServer: node.IsServer,
      services: node.ServiceCount,
      failing: node.FailingCount,
      meta,
      text: searchable([node.Node, node.Address, node.Zone, meta, node.IsServer ? t("server") : ""]),
    };
  }

  const AGENTS: readonly Agent[] = ["silent", "none", "alive"];
  const byHealth: Column<Row> = { id: "health", title: t("health"), compare: (a, b) => HEALTHS.indexOf(a.health) - HEALTHS.indexOf(b.health) };
  const byName: Column<Row> = { id: "name", title: t("name"), compare: (a, b) => collator.compare(a.node.Node, b.node.Node) };
  const byAddress: Column<Row> = { id: "address", title: t("address"), compare: (a, b) => collator.compare(a.node.Address, b.node.Address) };
  const byServices: Column<Row> = { id: "services", title: t("services"), compare: (a, b) => a.services - b.services };
  const byAgent: Column<Row> = { id: "agent", title: t("agent"), compare: (a, b) => AGENTS.indexOf(a.agent) - AGENTS.indexOf(b.agent) };

  // Sort before filtering, so that typing does not repeat the slower sort.
  const sort = $derived(chosenOrder());
  const rows = $derived(inOrder(nodes.values.map(rowOf), [byHealth, byName, byAddress, byServices, byAgent], sort));
  const fitting = $derived.by(() => {
    const fits = textFilter();
    return rows.filter((row) => fits(row.text));
  });
  const health = $derived(router.place.query.get("health") as Health | null);
  const shown = $derived(fitting.filter((row) => !health || row.healths.includes(health)));
</script>

<div class="head">
  <h1>{t("title")}</h1>
  <span class="faint">{nodes.ready ? t("count", { n: rows.length }) : ""}</span>
  <SteeringButtons {steering} target={{}} />
  <TextFilter label={t("search")} />
</div>
<div class="stack">
  <SteeringLists {steering} fits={(each) => !each.Service} />
  <HealthFilter healths={fitting.flatMap((row) => row.healths)} total={fitting.length} />
  {#if shown.length}
    <div class="card">
      <div class="line titles">
        <SortButton column={byHealth} />
        <SortButton column={byName} />
        <span class="wide"><SortButton column={byAddress} /></span>
        <span class="wide title">{t("metadata")}</span>
        <span class="wide"><SortButton column={byAgent} /></span>
        <SortButton column={byServices} isNumber />
      </div>
      <LongList items={shown} id={(row) => row.node.Node} label={t("title")}>
        {#snippet row(row)}
          {const past = $derived(states.get(row.node.Node.toLowerCase()))}
          <a class={["line", nodes.changed.has(row.node.Node.toLowerCase()) && "changed"]} href={router.to("nodes", row.node.Node)}>
            <span class="health"><HealthBadge health={row.health} />{#if past?.Status === row.health}<span class="wide faint small"><Since {past} /></span>{/if}</span>
            <span class="name"><strong class="cut">{row.node.Node}</strong>{#if row.isServer}<small>{t("server")}</small>{/if}<Flapping {past} /></span>
            <span class="wide mono cut">{row.node.Address}</span>
            <span class="wide faint small cut">{row.meta}</span>
            <span class="wide small"><AgentState node={row.node.Node} agent={row.agent} /></span>
            <span class="number">{#if row.node.DrainedCount && row.health !== "drained"}<span class="drained small">{t("drained", { n: row.node.DrainedCount })}</span>{/if}{#if row.failing}<span class="failing small">{t("failing", { n: row.failing })}</span>{/if}{row.services}</span>
          </a>
        {/snippet}
      </LongList>
    </div>
  {:else if rows.length}
    <Notice title={t("nothing")}>{t("nothingAbout")}</Notice>
  {:else if nodes.ready}
    <Empty of="node"><Notice title={t("none")} icon="nodes">{t("noneAbout")}</Notice></Empty>
  {/if}
</div>

<style>
  .line { display: grid; grid-template-columns: 15rem minmax(8rem, 1.2fr) minmax(0, 0.8fr) minmax(0, 1fr) 6.5rem 10.5rem; gap: 1rem; align-items: center; width: 100%; height: 100%; padding: 0 1rem; color: var(--text); }
  .line:hover { text-decoration: none; }
  .titles { height: auto; border-bottom: 1px solid var(--line); }
  .title { color: var(--faint); font-weight: 600; font-size: 0.88em; }
  .name, .health { display: flex; gap: 0.6rem; align-items: center; min-width: 0; }
  .name small { padding: 0.02rem 0.45rem; border-radius: 5px; background: var(--accent-bg); color: var(--accent); font-weight: 600; }
  .drained { margin-right: 0.6rem; color: var(--accent); }
  .failing { margin-right: 0.6rem; color: var(--bad); }
  @media (max-width: 60rem) {
    .line { grid-template-columns: 7.2rem minmax(0, 1fr) max-content; gap: 0.6rem; padding: 0 0.75rem; }
    .wide { display: none; }
  }
</style>
