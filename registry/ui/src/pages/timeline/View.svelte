<script lang="ts">
  import { mayHide } from "../../lib/access/rights";
  import { tick } from "svelte";
  import { agent } from "../../lib/agent.svelte";
  import { attempt } from "../../lib/toasts.svelte";
  import Axis from "./Axis.svelte";
  import { duration } from "./durations";
  import { rowsOf, timeOf } from "./entries";
  import type { Feed } from "./feed.svelte";
  import { parameter } from "./filter";
  import { filledMs, lanesOf } from "./lanes";
  import Line from "./Line.svelte";
  import Problem from "./Problem.svelte";
  import { t } from "./words";

  /** The axis and the list of a feed. The list grows by `rowsAtOnce`. */
  const { feed, rowsAtOnce }: { feed: Feed; rowsAtOnce: number } = $props();

  const REDRAW_MS = 5000;

  let nowMs = $state(Date.now());
  $effect(() => {
    const timer = setInterval(() => (nowMs = Date.now()), REDRAW_MS);
    return () => clearInterval(timer);
  });

  const filter = $derived(feed.filter());
  // The clock of the leader may be ahead of this one.
  const toMs = $derived(filter.untilMs ?? Math.max(nowMs, ...feed.entries.slice(-1).map(timeOf)));
  const rows = $derived(rowsOf(feed.entries).reverse());
  // The end of an earlier failure may be among the entries that are not loaded.
  const earlier = $derived(feed.cutAtMs ? [] : feed.earlier);
  // Unless the user has chosen a range, the axis leaves out its empty beginning.
  const isWhole = $derived(parameter("since") || filter.untilMs || feed.cutAtMs);
  const fromMs = $derived(toMs - Math.min(filter.rangeMs, isWhole ? Infinity : filledMs(feed.entries, feed.failing, toMs)));
  const lanes = $derived(lanesOf(rows.toReversed(), earlier, feed.failing, fromMs, toMs, !!filter.service));
  const hidesAuthors = $derived(agent.accessControl !== "off" && feed.entries.some((entry) => entry.Action === "written" && !entry.Author));

  let added = $state(0);
  const shownMax = $derived(rowsAtOnce + added);
  let pointed = $state("");
  const point = (row: string) => (pointed = row);

  async function showOlder(): Promise<void> {
    added += rowsAtOnce;
    if (rows.length < shownMax && feed.cutAtMs) await attempt(() => feed.loadOlder());
  }

  async function reveal(id: string): Promise<void> {
    added = Math.max(added, rows.findIndex((row) => row.id === id) + 1 - rowsAtOnce);
    await tick();
    const line = document.getElementById(`entry-${id}`);
    line?.scrollIntoView({ block: "nearest" });
    line?.querySelector<HTMLElement>("a, summary")?.focus();
  }
</script>

<Problem {feed} />
{#if lanes.length}
  <Axis {lanes} {fromMs} {toMs} cutAtMs={feed.cutAtMs} pointed={rows.find((row) => row.id === pointed)} {point} {reveal} />
{/if}
{#if rows.length}
  <ol aria-label={t("entries")}>
    {#each rows.slice(0, shownMax) as row, at (row.id)}
      <Line {row} before={rows[at + 1]} isPointed={row.id === pointed} {point} />
    {/each}
  </ol>
{:else if feed.isReady && !feed.cutAtMs}
  <p class="none faint">{t(mayHide("service", "node", "key") ? "noneVisible" : "none", { time: duration(filter.rangeMs) })}</p>
{/if}
{#if rows.length > shownMax || feed.cutAtMs}
  <footer><button class="button" onclick={showOlder}>{t("older")}</button></footer>
{/if}
{#if hidesAuthors}<footer class="faint small">{t("noAuthors")}</footer>{/if}

<style>
  ol { container-type: inline-size; padding: 0.35rem 0; }
  .none { padding: 1.5rem 1rem; text-align: center; }
  footer { padding: 0.6rem 1rem; border-top: 1px solid var(--line); text-align: center; }
</style>
