<script lang="ts">
  import { get } from "../../lib/api";
  import type { ServiceState } from "../../lib/capacity";
  import { searchable, textFilter } from "../../lib/filter";
  import { HEALTHS, type Health } from "../../lib/health";
  import { chosenOrder, inOrder, type Column } from "../../lib/order";
  import { Reloaded } from "../../lib/reloaded.svelte";
  import { router } from "../../lib/router.svelte";
  import { collator } from "../../lib/shown";
  import { follow } from "../../lib/stream.svelte";
  import Empty from "../../parts/access/Empty.svelte";
  import Availability from "../../parts/catalog/Availability.svelte";
  import Flapping from "../../parts/catalog/Flapping.svelte";
  import Kind from "../../parts/catalog/Kind.svelte";
  import Since from "../../parts/catalog/Since.svelte";
  import HealthBadge from "../../parts/HealthBadge.svelte";
  import HealthFilter from "../../parts/HealthFilter.svelte";
  import LongList from "../../parts/LongList.svelte";
  import Notice from "../../parts/Notice.svelte";
  import SortButton from "../../parts/SortButton.svelte";
  import TextFilter from "../../parts/TextFilter.svelte";
  import { healthOf, worstOf, type Summary } from "./summary";
  import { t } from "./words";

  interface Row {
    service: Summary;
    state: ServiceState | undefined;
    health: Health;
    text: string;
  }

  const judged = new Reloaded(() => get<ServiceState[]>("/v1/internal/ui/health/services"));
  const states = $derived(new Map(judged.value?.map((each) => [each.Name.toLowerCase(), each])));
  const { services } = follow<{ services: Summary }>({ services: "services" }, { onConnect: judged.reload, onChange: judged.reload });

  /** The server ranks the services that have lost an instance. */
  const ranks = $derived(new Map(judged.value?.filter((each) => each.Healthy < each.Instances).map((each, at) => [each, at])));
  const rank = ({ state }: Row) => (state && ranks.get(state)) ?? ranks.size;
  const availability = ({ state }: Row) => state?.Availability ?? 1;

  const byHealth: Column<Row> = {
    id: "health",
    title: t("health"),
    compare: (a, b) => HEALTHS.indexOf(a.health) - HEALTHS.indexOf(b.health) || rank(a) - rank(b),
  };
  const byName: Column<Row> = { id: "name", title: t("name"), compare: (a, b) => collator.compare(a.service.Name, b.service.Name) };
  const byInstances: Column<Row> = { id: "instances", title: t("instances"), compare: (a, b) => a.service.InstanceCount - b.service.InstanceCount };
  const byAvailability: Column<Row> = { id: "availability", title: t("availability"), compare: (a, b) => availability(a) - availability(b) };

  // Sort before filtering, so that typing does not repeat the slower sort.
  const sort = $derived(chosenOrder());
  const rows = $derived(inOrder(services.values.map(rowOf), [byHealth, byName, byInstances, byAvailability], sort));
  const fitting = $derived.by(() => {
    const fits = textFilter();
    return rows.filter((row) => fits(row.text));
  });
  const health = $derived(router.place.query.get("health"));
  const shown = $derived(fitting.filter((row) => !health || row.health === health));

  function rowOf(service: Summary): Row {
    const text = searchable([service.Name, service.Kind, ...(service.Tags ?? [])]);
    const state = states.get(service.Name.toLowerCase());
    return { service, state, health: healthOf(service, state), text };
  }
</script>

<div class="head">
  <h1>{t("title")}</h1>
  <span class="faint">{services.ready ? t("count", { n: services.values.length }) : ""}</span>
  <TextFilter label={t("search")} />
</div>
<div class="stack">
  <HealthFilter healths={fitting.map((each) => each.health)} />
  {#if shown.length}
    <div class="card">
      <div class="line titles">
        <SortButton column={byHealth} />
        <SortButton column={byName} />
        <span class="tags title">{t("tags")}</span>
        <span class="wide end"><SortButton column={byAvailability} isNumber /></span>
        <SortButton column={byInstances} isNumber />
      </div>
      <LongList items={shown} id={(each) => each.service.Name} label={t("title")}>
        {#snippet row({ service, state, health })}
          <a class={["line", services.changed.has(service.Name.toLowerCase()) && "changed"]} href={router.to("services", service.Name)}>
            <span class="health"><HealthBadge {health} />{#if state?.Status === worstOf(service, state)}<span class="wide faint small"><Since past={state} /></span>{/if}</span>
            <span class="name"><strong class="cut">{service.Name}</strong><Kind kind={service.Kind} proxied={service.ProxyFor?.[0]} /><Flapping past={state} /></span>
            <span class="tags cut">{(service.Tags ?? []).join(" · ")}</span>
            <span class="wide number"><Availability share={health === "none" ? null : state?.Availability} /></span>
            <span class="faint number">
              {state && state.Healthy < state.Instances ? t("some", { healthy: state.Healthy, n: state.Instances }) : service.InstanceCount}
            </span>
          </a>
        {/snippet}
      </LongList>
    </div>
  {:else if services.values.length}
    <Notice title={t("nothing")}>{t("nothingAbout")}</Notice>
  {:else if services.ready}
    <Empty of="service"><Notice title={t("none")} icon="services">{t("noneAbout")}</Notice></Empty>
  {/if}
</div>

<style>
  .line { display: grid; grid-template-columns: 15rem minmax(8rem, 1.2fr) minmax(0, 1fr) 8.5rem 6rem; gap: 1rem; align-items: center; width: 100%; height: 100%; padding: 0 1rem; color: var(--text); }
  .line:hover { text-decoration: none; }
  .titles { height: auto; border-bottom: 1px solid var(--line); }
  .name, .health { display: flex; gap: 0.6rem; align-items: center; min-width: 0; }
  .end { justify-self: end; }
  .tags { color: var(--faint); font-size: 0.92em; }
  .title { font-weight: 600; font-size: 0.88em; }
  @media (max-width: 64rem) {
    .line { grid-template-columns: 7.2rem minmax(0, 1fr) 4.5rem; gap: 0.6rem; padding: 0 0.75rem; }
    .tags, .wide { display: none; }
  }
</style>
