<script lang="ts">
  import { clock } from "../../lib/shown";
  import { actionOf, subjectOf, timeOf, type Row } from "./entries";
  import { ticksOf, type Lane } from "./lanes";
  import { t } from "./words";

  /** Draws lanes over a range of time. The list has the same for keyboards and screen readers. */
  const { lanes, fromMs, toMs, cutAtMs, pointed, point, reveal }: {
    lanes: Lane[];
    fromMs: number;
    toMs: number;
    /** Entries before this time are not loaded. */
    cutAtMs?: number;
    /** The row under the pointer, or with the focus. */
    pointed?: Row;
    point: (row: string) => void;
    reveal: (row: string) => void;
  } = $props();

  const TICK_PX = 75;
  /** A label this close to the cursor would overlap with the cursor's. */
  const COVERED_PX = 58;

  let width = $state(0);
  const ticks = $derived(ticksOf(fromMs, toMs, Math.max(2, width / TICK_PX)));
  const share = (ms: number) => Math.min(1, Math.max(0, (ms - fromMs) / (toMs - fromMs)));
  const at = (ms: number) => `${100 * share(ms)}%`;
  const isCovered = (ms: number) => !!pointed && Math.abs(share(ms) - share(timeOf(pointed.last))) * width < COVERED_PX;
</script>

<div class="axis" role="img" aria-label={t("axis")}>
  <div class="names">
    {#each lanes as { name }}<span class="cut" title={name}>{name}</span>{/each}
  </div>
  <div class="plot" bind:clientWidth={width}>
    {#each ticks as { ms, label } (ms)}<i class="tick" style:left={at(ms)}><span hidden={isCovered(ms)}>{label}</span></i>{/each}
    {#each lanes as { spans, marks }}
      <div class="lane">
        {#each spans as span}
          <i class={["span", span.tone]} style:left={at(span.fromMs)} style:width="{100 * (share(span.toMs) - share(span.fromMs))}%"></i>
        {/each}
        {#each marks as { entry, tone, rows } (entry.ID)}
          {const row = $derived(rows.at(-1)!)}
          <i
            class={["mark", tone, pointed && rows.includes(pointed.id) && "pointed"]}
            style:left={at(timeOf(entry))}
            title="{clock(timeOf(entry))} {actionOf(entry)} {subjectOf(entry).name}"
            aria-hidden="true"
            onpointerenter={() => point(row)}
            onpointerleave={() => point("")}
            onclick={() => reveal(row)}
          ></i>
        {/each}
      </div>
    {/each}
    {#if cutAtMs}<i class="unloaded" style:width={at(cutAtMs)} title={t("unloaded")}></i>{/if}
    {#if pointed}<i class="cursor" style:left={at(timeOf(pointed.last))}><span>{clock(timeOf(pointed.last))}</span></i>{/if}
  </div>
</div>

<style>
  .axis { --lane: 1.75rem; display: grid; grid-template-columns: fit-content(min(13rem, 28%)) minmax(0, 1fr); gap: 1rem; padding: 0.7rem 1.9rem 2rem 1rem; border-bottom: 1px solid var(--line); font-size: 0.9em; }
  .names { display: grid; min-width: 4.5rem; grid-template-columns: minmax(0, 1fr); line-height: var(--lane); color: var(--faint); font-weight: 550; }
  .plot, .lane { position: relative; }
  .lane { height: var(--lane); background: linear-gradient(var(--line), var(--line)) center / 100% 1px no-repeat; }
  i { position: absolute; font-style: normal; }
  .tick, .cursor, .unloaded { top: 0; bottom: 0; }
  .tick { border-left: 1px dotted var(--line); color: var(--faint); }
  .cursor { border-left: 1px solid var(--accent); pointer-events: none; }
  i span { position: absolute; top: calc(100% + 0.2rem); translate: -50%; white-space: nowrap; font-variant-numeric: tabular-nums; }
  .cursor span { padding: 0 0.35rem; border-radius: 5px; background: var(--accent); color: var(--on-accent); }
  .unloaded { left: 0; background: repeating-linear-gradient(135deg, var(--line) 0 1px, var(--card) 1px 7px); opacity: 0.85; }
  .span { top: 22%; height: 56%; min-width: 2px; border-radius: 3px; background: color-mix(in srgb, currentColor 32%, var(--card)); }
  .mark { top: 50%; width: 0.7rem; height: 0.7rem; translate: -50% -50%; border-radius: 50%; background: currentColor; box-shadow: 0 0 0 1.5px var(--card); cursor: pointer; }
  .mark::after { content: ""; position: absolute; inset: -0.35rem; }
  .mark.bad { border-radius: 1px; rotate: 45deg; }
  .mark.warn { border-radius: 1px; }
  .mark.pointed { z-index: 1; box-shadow: 0 0 0 2px var(--card), 0 0 0 4px currentColor; }
  .bad { color: var(--bad); }
  .warn { color: var(--warn); }
  .good { color: var(--good); }
  .edit { color: var(--accent); }
  .plain { color: var(--faint); }
</style>
