<script lang="ts">
  import { agent } from "../../lib/agent.svelte";
  import { copy } from "../../lib/clipboard";
  import { router } from "../../lib/router.svelte";
  import { moment } from "../../lib/shown";
  import { attempt } from "../../lib/toasts.svelte";
  import Denied from "../../parts/access/Denied.svelte";
  import Icon from "../../parts/Icon.svelte";
  import { GROUPS, timeOf } from "./entries";
  import { Feed, followWithTimeline } from "./feed.svelte";
  import { chosenRange, parameter, type Filter } from "./filter";
  import Range from "./Range.svelte";
  import View from "./View.svelte";
  import WithKeys from "./WithKeys.svelte";
  import { t, translated } from "./words";

  /** `/ui/DC/timeline?since=1h&until=…&kind=…&service=…&node=…&prefix=…&keys=1`. */
  const FIELDS = ["service", "node", "prefix"] as const;

  const isOfCatalog = $derived(!!(parameter("service") || parameter("node")));
  const filter: Filter = $derived({
    rangeMs: chosenRange("1h"),
    untilMs: Date.parse(parameter("until") ?? "") || undefined,
    kind: parameter("kind"),
    service: parameter("service"),
    node: parameter("node"),
    prefix: parameter("prefix") ?? (isOfCatalog && parameter("keys") ? "" : undefined),
  });
  const kinds = $derived(filter.kind?.split(",") ?? []);

  if (agent.hasTimeline) followWithTimeline({}, { index: "now" });
  const feed = new Feed(() => filter, { withFailing: true });

  const isChosen = (own: string[]) => own.some((kind) => kinds.includes(kind));

  function toggle(own: string[]): void {
    router.filter("kind", (isChosen(own) ? kinds.filter((kind) => !own.includes(kind)) : [...kinds, ...own]).join(","));
  }

  /** Stops the range at this moment, and copies its address. This clock may be behind the agent's. */
  async function share(): Promise<void> {
    if (!filter.untilMs) router.filter("until", new Date(Math.max(Date.now(), ...feed.entries.slice(-1).map(timeOf)) + 1).toISOString());
    await copy(location.href);
  }

  /** Moves the range by its own length. */
  function move(direction: 1 | -1): void {
    const untilMs = (filter.untilMs ?? Date.now()) + direction * filter.rangeMs;
    router.filter("until", untilMs < Date.now() ? new Date(untilMs).toISOString() : "");
  }
</script>

<div class="head">
  <h1>{t("title")}</h1>
  <span class="faint">{filter.untilMs ? t("until", { time: moment(filter.untilMs) }) : t("about")}</span>
  {#if filter.untilMs}<button class="button" onclick={() => router.filter("until", "")}>{t("toNow")}</button>{/if}
  <button class="button" onclick={() => attempt(share, t("shared"))}><Icon name="copy" size={16} />{t("share")}</button>
  <div class="row push range">
    <button class="button bare square" aria-label={t("earlier")} title={t("earlier")} onclick={() => move(-1)}><Icon name="back" /></button>
    <Range rangeMs={filter.rangeMs} />
    <button class="button bare square" aria-label={t("later")} title={t("later")} disabled={!filter.untilMs} onclick={() => move(1)}><Icon name="next" /></button>
  </div>
</div>
<div class="stack">
  <Denied />
  <div class="filters">
    <div class="row kinds" role="group" aria-label={t("kinds")}>
      <button aria-pressed={!kinds.length} onclick={() => router.filter("kind", "")}>{t("all")}</button>
      {#each Object.entries(GROUPS) as [group, own] (group)}
        <button aria-pressed={isChosen(own)} onclick={() => toggle(own)}>{translated(group)}</button>
      {/each}
    </div>
    <div class="row fields">
      {#each FIELDS as name (name)}
        <input type="search" placeholder={t(name)} aria-label={t(name)} value={parameter(name) ?? ""} onchange={(event) => router.filter(name, event.currentTarget.value)} />
      {/each}
      {#if isOfCatalog && !parameter("prefix")}<WithKeys />{/if}
    </div>
  </div>
  <div class="card"><View {feed} rowsAtOnce={50} /></div>
</div>

<style>
  .range { gap: 0.15rem; }
  .filters { display: flex; flex-wrap: wrap; justify-content: space-between; gap: 0.6rem 1rem; }
  .kinds { gap: 0.35rem; }
  .kinds button { min-height: 2rem; padding: 0.15rem 0.7rem; border: 1px solid var(--line); border-radius: 99px; background: var(--card); color: var(--faint); cursor: pointer; }
  .kinds button:hover { background: var(--hover); }
  .kinds button[aria-pressed="true"] { border-color: var(--accent); background: var(--accent-bg); color: var(--accent); }
  .fields input { width: 7.5rem; }
  @media (max-width: 40rem) {
    .range { margin-left: 0; }
    .fields { width: 100%; }
    .fields input { flex: 1; width: 5rem; }
  }
</style>
