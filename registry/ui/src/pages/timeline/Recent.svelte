<script lang="ts">
  import { mayHide } from "../../lib/access/rights";
  import { agent } from "../../lib/agent.svelte";
  import { grouped } from "../../lib/groups";
  import { router } from "../../lib/router.svelte";
  import Ago from "../../parts/Ago.svelte";
  import Details from "./Details.svelte";
  import { DAY_MS } from "./durations";
  import { nameOf, namesOf, rowsOf, subjectOf, summaryOf, timeOf, type Row } from "./entries";
  import { Feed } from "./feed.svelte";
  import Problem from "./Problem.svelte";
  import Sign from "./Sign.svelte";
  import { t } from "./words";

  /** The latest entries, for the overview. Keys and releases have their own places, so other changes cannot push them out. */
  const ROWS_MAX = 4;
  const byAge = (a: Row, b: Row) => a.last.Index - b.last.Index;

  const edits = new Feed(() => ({ rangeMs: DAY_MS, kind: "key,release" }), { limit: 200 });
  const all = new Feed(() => ({ rangeMs: DAY_MS }), { limit: 200 });

  /** Each release has one row, with its latest state. If it was simply served, the entry with its message says more. */
  const releases = $derived(grouped(edits.entries.filter((entry) => entry.Kind === "release" && !["step", "applied"].includes(entry.Action)), (entry) => subjectOf(entry).name));
  const groups = $derived([
    [...releases.values()].flatMap((own) => rowsOf(own.slice(-1))).sort(byAge),
    rowsOf(edits.entries.filter((entry) => entry.Kind === "key")),
    rowsOf(all.entries.filter((entry) => entry.Kind !== "key" && entry.Kind !== "release")),
  ]);
  const rows = $derived(groups.flatMap((each) => each.slice(-ROWS_MAX)).sort(byAge).reverse());
</script>

{#if agent.hasTimeline}
  <section class="card" aria-label={t("recent")}>
    <header><h2>{t("recent")}</h2><a class="push small" href={router.to("timeline")}>{t("open")}</a></header>
    <Problem feed={all} />
    {#if rows.length}
      <ol>
        {#each rows as row (row.id)}
          <li>
            <Sign {row} />
            <div>
              {#if row.entries.length === 1}
                <Details entry={row.last} isBrief />
              {:else}
                <p class="cut names">{namesOf(row.entries)}</p>
                <p class="faint small">{summaryOf(row.entries)}{#if row.last.Author}, {t("by")} {nameOf(row.last.Author)}{/if}</p>
              {/if}
            </div>
            <small class="faint"><Ago at={new Date(Math.min(timeOf(row.last), Date.now()))} /></small>
          </li>
        {/each}
      </ol>
      {#if groups.some((each) => each.length > ROWS_MAX)}<p class="inside faint small">{t("selection", { n: ROWS_MAX })}</p>{/if}
    {:else if all.isReady}
      <p class="inside faint">{t(mayHide("service", "node", "key") ? "noneVisible" : "none", { time: t("hours", { n: 24 }) })}</p>
    {/if}
  </section>
{/if}

<style>
  ol { padding: 0.35rem 0; }
  li { display: grid; grid-template-columns: auto minmax(0, 1fr) auto; gap: 0.6rem; padding: 0.35rem 1rem; }
  li > div, small { padding-top: 0.15rem; overflow-wrap: anywhere; }
  .names { font-weight: 600; }
</style>
