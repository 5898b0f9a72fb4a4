<script lang="ts">
  import { untrack } from "svelte";
  import { offer } from "../../lib/actions.svelte";
  import { Histories, type ServiceState, type Triage } from "../../lib/capacity";
  import { agent } from "../../lib/agent.svelte";
  import { get } from "../../lib/api";
  import { keptInView } from "../../lib/arrival";
  import { isOfServers, type Instance } from "../../lib/catalog";
  import { copy } from "../../lib/clipboard";
  import { textFilter } from "../../lib/filter";
  import { HEALTHS, ofService, worst } from "../../lib/health";
  import { Marks } from "../../lib/marks";
  import { Reloaded } from "../../lib/reloaded.svelte";
  import { router } from "../../lib/router.svelte";
  import { collator } from "../../lib/shown";
  import { attempt } from "../../lib/toasts.svelte";
  import Denied from "../../parts/access/Denied.svelte";
  import Availability from "../../parts/catalog/Availability.svelte";
  import Flapping from "../../parts/catalog/Flapping.svelte";
  import Kind from "../../parts/catalog/Kind.svelte";
  import Since from "../../parts/catalog/Since.svelte";
  import { t as catalogText } from "../../parts/catalog/words";
  import Favourite from "../../parts/Favourite.svelte";
  import HealthBadge from "../../parts/HealthBadge.svelte";
  import HealthBar from "../../parts/HealthBar.svelte";
  import HealthFilter from "../../parts/HealthFilter.svelte";
  import Icon from "../../parts/Icon.svelte";
  import LongList from "../../parts/LongList.svelte";
  import Notice from "../../parts/Notice.svelte";
  import SteeringButtons from "../../parts/steering/SteeringButtons.svelte";
  import SteeringLists from "../../parts/steering/SteeringLists.svelte";
  import { covering, Steering, zoneOf } from "../../parts/steering/steering.svelte";
  import Panels from "../../parts/Panels.svelte";
  import TextFilter from "../../parts/TextFilter.svelte";
  import TroubleList from "../overview/TroubleList.svelte";
  import { failuresOf } from "../overview/troubles";
  import { followWithTimeline } from "../timeline/feed.svelte";
  import Section, { catalogFeed } from "../timeline/Section.svelte";
  import { idOf, lastChange, rowOf } from "./instance";
  import InstanceDetails from "./InstanceDetails.svelte";
  import InstanceLine from "./InstanceLine.svelte";
  import LastReleases from "./LastReleases.svelte";
  import Reach, { curlLine, dnsName } from "./Reach.svelte";
  import { t } from "./words";

  const { name }: { name: string } = $props();

  const marks = new Marks();
  // The component is created again for each service.
  const topic = untrack(() => `service:${name}`);
  const subject = { service: untrack(() => name) };
  const histories = new Histories(subject);
  const judged = new Reloaded(() => get<ServiceState[]>("/v1/internal/ui/health/services", subject));
  const triage = new Reloaded(() => get<Triage>("/v1/internal/ui/health/triage", subject));
  const steering = new Steering(untrack(() => name));
  const { service } = followWithTimeline<{ service: Instance[] }>({ service: topic }, { onConnect: reload, onChange: mark });
  const timeline = catalogFeed(() => ({ service: name }));

  let hasApplication = $state(false);
  if (agent.keyPlugins.includes("appconfig")) {
    get<unknown[]>("/v1/release/applications", { app: untrack(() => name) }).then(({ value }) => (hasApplication = value.length > 0), () => {});
  }

  const rows = $derived(
    (service.values[0] ?? [])
      .map(rowOf)
      .sort((a, b) => HEALTHS.indexOf(a.health) - HEALTHS.indexOf(b.health) || collator.compare(a.id, b.id)),
  );
  const first = $derived(rows[0]?.instance.Service);
  const covers = $derived(covering(rows.map(({ instance: { Node, Service } }) => ({ Node: Node.Node, Zone: zoneOf(Service, Node) }))));
  const past = $derived(judged.value?.[0]);
  const failures = $derived(triage.value ? failuresOf(triage.value) : []);
  const healthy = $derived(rows.filter((row) => row.health !== "critical" && row.health !== "maintenance").length);
  const unchecked = $derived(rows.filter((row) => row.health === "none").length);
  const fitting = $derived.by(() => {
    const fits = textFilter();
    return rows.filter((row) => fits(row.text));
  });
  const health = $derived(router.place.query.get("health"));
  /** The instance that a search has found. */
  const only = $derived(router.place.query.get("instance"));
  const shown = $derived(fitting.filter((row) => (!health || row.health === health) && (!only || row.id.toLowerCase() === only.toLowerCase())));
  const open = $derived(router.place.query.getAll("open"));

  offer(() => [
    { title: t("dns"), icon: "copy", run: () => void attempt(() => copy(dnsName(name)), dnsName(name)) },
    { title: t("curl"), icon: "copy", run: () => void attempt(() => copy(curlLine(name)), curlLine(name)) },
  ]);

  function reload(): void {
    for (const each of [histories, judged, triage, steering]) each.reload();
  }

  function mark(_topic: string, _key: string, value: unknown): void {
    reload();
    const instances = (value as Instance[] | null) ?? [];
    marks.look(new Map(instances.map((each) => [idOf(each), lastChange(each)])));
  }

  function toggle(id: string): void {
    router.filter("open", open.includes(id) ? open.filter((each) => each !== id) : [...open, id]);
  }
</script>

<div class="head">
  <h1>{name}</h1>
  {#if rows.length}<HealthBadge health={ofService(worst(rows.map((row) => row.health)), healthy, rows.length)} />{/if}
  <Kind kind={first?.Kind} proxied={first?.Proxy?.DestinationServiceName as string | undefined} />
  <Favourite address={router.to("services", name)} title={name} />
  {#if hasApplication}<a class="button bare" href={router.to("applications", name)}><Icon name="applications" size={16} />{t("configuration")}</a>{/if}
  {#if first && !isOfServers(first)}<SteeringButtons {steering} target={{ Service: first.Service }} />{/if}
  <Reach service={name} />
</div>
<div class="stack">
  <Denied />
  <SteeringLists {steering} fits={(each) => each.Service !== "" || covers(each)} />
  {#if rows.length}
    <p class="row facts">
      <strong>{catalogText("capacity", { healthy, n: rows.length })}</strong>
      {#if unchecked}<span class="faint">{t("unchecked", { unchecked })}</span>{/if}
      <span class="faint"><Since {past} /></span>
      <Flapping {past} />
      <span class="push"><Availability share={unchecked < rows.length ? past?.Availability : null} isLabelled /></span>
    </p>
    <HealthBar healths={rows.map((row) => row.health)} />
    {#if failures.length}<TroubleList title={t("failures")} found={failures} step={3} /><LastReleases service={name} failing={rows.filter((row) => row.health !== "passing" && row.health !== "none").map((row) => row.instance)} />{/if}
    <div class="row">
      <HealthFilter healths={fitting.map((row) => row.health)} />
      <TextFilter label={t("searchInstances")} />
    </div>
    {#if only && shown.length < rows.length}
      <p class="row faint">{t("only", { id: only })}<button class="button" onclick={() => router.filter("instance", "")}>{t("showAll", { n: rows.length })}</button></p>
    {/if}
    {#if shown.length}
      <div class="card" {@attach !!only && keptInView}>
        <LongList items={shown} id={(row) => row.id} label={t("instances")} rowPx={58} isOpen={(row) => open.includes(row.id)}>
          {#snippet row(row)}
            <InstanceLine {row} past={histories.ofInstance(row.instance.Checks)} isOpen={open.includes(row.id)} isChanged={marks.has(row.id)} toggle={() => toggle(row.id)} />
          {/snippet}
          {#snippet inside(row)}<InstanceDetails {row} {histories} {steering} />{/snippet}
        </LongList>
      </div>
    {:else}
      <Notice title={t("nothingInstance")}>{t("nothingAbout")}</Notice>
    {/if}
    <Panels page="service" subject={name} />
  {:else if service.ready}
    <Notice title={t("gone", { name })} icon="services">{t("goneAbout")}</Notice>
  {/if}
  {#if service.ready}<Section feed={timeline} />{/if}
</div>

<style>
  .facts { margin-bottom: -0.6rem; }
</style>
