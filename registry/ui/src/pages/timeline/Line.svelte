<script lang="ts">
  import { clock, moment } from "../../lib/shown";
  import Ago from "../../parts/Ago.svelte";
  import Details from "./Details.svelte";
  import { duration } from "./durations";
  import { nameOf, namesOf, summaryOf, timeOf, type Row } from "./entries";
  import Sign from "./Sign.svelte";
  import { t } from "./words";

  /** A row of the list, with its distance from the row `before`, which is shown below it. */
  const { row, before, isPointed, point }: { row: Row; before?: Row; isPointed: boolean; point: (row: string) => void } = $props();

  const firstMs = $derived(timeOf(row.entries[0]!));
  const lastMs = $derived(timeOf(row.last));
  const author = $derived(nameOf(row.last.Author));
  const gapMs = $derived(before ? firstMs - timeOf(before.last) : 0);
  let isOpen = $state(false);
</script>

<li
  id="entry-{row.id}"
  class={{ pointed: isPointed }}
  onpointerenter={() => point(row.id)}
  onpointerleave={() => point("")}
  onfocusin={() => point(row.id)}
  onfocusout={() => point("")}
>
  <div class="when">
    <time datetime={row.last.Time} title={row.last.Time}>{moment(lastMs)}</time>
    <small class="faint"><Ago at={new Date(Math.min(lastMs, Date.now()))} /></small>
  </div>
  <div class="rail"><Sign {row} /></div>
  <div class="what">
    {#if row.entries.length === 1}
      <Details entry={row.last} />
    {:else}
      <details bind:open={isOpen}>
        <summary>
          <b>{namesOf(row.entries)}</b>
          {summaryOf(row.entries)}
          <span class="faint small">{t("within", { time: duration(Math.max(1000, lastMs - firstMs)) })}{#if author}, {t("by")} <b>{author}</b>{/if}</span>
        </summary>
        {#if isOpen}
          {#each row.entries.toReversed() as entry (entry.ID)}
            <div class="part">
              <time class="faint" datetime={entry.Time}>{clock(timeOf(entry))}</time>
              <div><Details {entry} /></div>
            </div>
          {/each}
        {/if}
      </details>
    {/if}
  </div>
  {#if gapMs >= 1000}<small class="gap faint">{t("gap", { time: duration(gapMs) })}</small>{/if}
</li>

<style>
  li { position: relative; display: grid; grid-template-columns: 7.4rem 1.6rem minmax(0, 1fr) 8.5rem; gap: 0 0.8rem; padding: 0.5rem 1rem; scroll-margin: 5rem; }
  .pointed { background: var(--hover); }
  .when { display: grid; align-content: start; justify-items: end; line-height: 1.35; padding-top: 0.2rem; }
  time { font-variant-numeric: tabular-nums; white-space: nowrap; }
  .rail { margin: -0.5rem 0; padding-top: 0.5rem; background: linear-gradient(var(--line), var(--line)) center / 1px 100% no-repeat; }
  .what { padding-top: 0.12rem; overflow-wrap: anywhere; }
  .gap { padding-top: 0.25rem; text-align: right; font-variant-numeric: tabular-nums; }
  summary { cursor: pointer; }
  summary b { margin-right: 0.3rem; color: var(--text); font-weight: 600; }
  summary span { display: block; }
  .part { display: grid; grid-template-columns: auto minmax(0, 1fr); gap: 0.7rem; margin-top: 0.45rem; }
  @container (max-width: 40rem) {
    li { grid-template-columns: 1.6rem minmax(0, 1fr) auto; gap: 0 0.6rem; padding-inline: 0.7rem; }
    .rail { grid-area: 1 / 1 / 3; }
    .when { grid-area: 1 / 2; display: flex; flex-wrap: wrap; align-items: baseline; gap: 0 0.5rem; }
    .gap { grid-area: 1 / 3; }
    .what { grid-area: 2 / 2 / 3 / 4; }
  }
</style>
