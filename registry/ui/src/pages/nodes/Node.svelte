<script lang="ts">
  import { untrack } from "svelte";
  import { Histories } from "../../lib/capacity";
  import { healthOf, isServer, ownChecks, type Node } from "../../lib/catalog";
  import { withDrain } from "../../lib/health";
  import { router } from "../../lib/router.svelte";
  import Availability from "../../parts/catalog/Availability.svelte";
  import CheckList from "../../parts/catalog/CheckList.svelte";
  import Since from "../../parts/catalog/Since.svelte";
  import Favourite from "../../parts/Favourite.svelte";
  import HealthBadge from "../../parts/HealthBadge.svelte";
  import Notice from "../../parts/Notice.svelte";
  import SteeringButtons from "../../parts/steering/SteeringButtons.svelte";
  import SteeringLists from "../../parts/steering/SteeringLists.svelte";
  import { covering, Steering, zoneOf } from "../../parts/steering/steering.svelte";
  import Panels from "../../parts/Panels.svelte";
  import type { Locks, Session } from "../sessions/session";
  import { followWithTimeline } from "../timeline/feed.svelte";
  import Section, { catalogFeed } from "../timeline/Section.svelte";
  import About from "./About.svelte";
  import ServicesHere from "./ServicesHere.svelte";
  import SessionsHere from "./SessionsHere.svelte";
  import { t } from "./words";

  const { name }: { name: string } = $props();

  // The component is created again for each node.
  const topic = untrack(() => `node:${name}`);
  const histories = new Histories({ node: untrack(() => name) });
  const steering = new Steering();
  const { found, sessions, locks } = followWithTimeline<{ found: Node; sessions: Session[]; locks: Locks }>(
    { found: topic, sessions: "sessions", locks: "locks" },
    { onConnect: reload, onChange: (changed) => changed === topic && reload() },
  );
  const timeline = catalogFeed(() => ({ node: name }));

  const node = $derived(found.values[0]);
  const covers = $derived(
    covering([{ Node: name }, ...(node?.Services ?? []).map((each) => ({ Service: each.Service, ServiceID: each.ID, Node: name, Zone: zoneOf(each, node!) }))]),
  );

  function reload(): void {
    histories.reload();
    steering.reload();
  }
</script>

<div class="head">
  <h1>{name}</h1>
  {#if node}
    {const past = $derived(histories.ofInstance(ownChecks(node)))}
    <HealthBadge health={withDrain(healthOf(ownChecks(node)), steering.isDrained(name, zoneOf(node, node)))} />
    <span class="faint"><Since {past} /></span>
    <Availability share={past.Availability} isLabelled />
    {#if isServer(node)}<span class="faint">{t("server")}</span>{/if}
  {/if}
  <Favourite address={router.to("nodes", name)} title={name} />
  {#if node}<div class="row push"><SteeringButtons {steering} target={{ Node: node.Node }} /></div>{/if}
</div>
{#if node}
  <div class="page">
    <div class="stack">
      <section class="card">
        <header><h2>{t("checks")}</h2></header>
        <div class="inside"><CheckList checks={ownChecks(node)} {histories} /></div>
      </section>
      <SteeringLists {steering} fits={covers} />
      <ServicesHere {node} {histories} />
      <Section feed={timeline} />
    </div>
    <div class="stack">
      <About {node} {histories} />
      <SessionsHere sessions={sessions.items.get(name.toLowerCase()) ?? []} locks={(id) => locks.items.get(id)} />
    </div>
  </div>
  <Panels page="node" subject={name} />
{:else if found.ready}
  <Notice title={t("gone", { name })} icon="nodes">{t("goneAbout")}</Notice>
  <Section feed={timeline} />
{/if}

<style>
  .page { display: grid; grid-template-columns: minmax(0, 1.9fr) minmax(0, 1fr); gap: 1rem; align-items: start; margin-bottom: 1rem; }
  @media (max-width: 70rem) {
    .page { grid-template-columns: minmax(0, 1fr); }
  }
</style>
