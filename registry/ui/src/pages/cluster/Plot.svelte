<script lang="ts">
  import { language } from "../../lib/words";

  /** Values over the last minutes, one line for each name. */
  const { title, times, lines }: {
    title: string;
    /** Seconds since 1970. */
    times: number[];
    lines: { name: string; values: (number | null)[] }[];
  } = $props();

  const HEIGHT_PX = 150;
  /** The edges of the drawing area. The labels of the axes are outside. */
  const [LEFT_PX, TOP_PX, BOTTOM_PX] = [44, 12, 126];
  const LABEL_PX = 100;
  const TIME_STEPS_S = [15, 30, 60, 120, 300, 600, 1800];
  /** The shortest time span that the plot shows. */
  const SPAN_S = 120;

  const latest = (values: (number | null)[]) => values.at(-1)?.toLocaleString(language, { maximumFractionDigits: 1 }) ?? "–";
  const clock = new Intl.DateTimeFormat(language, { timeStyle: "medium" });

  let width = $state(0);

  const end = $derived(times.at(-1) ?? Date.now() / 1000);
  const start = $derived(Math.min(times[0] ?? end, end - SPAN_S));
  const largest = $derived(Math.max(4, ...lines.flatMap((line) => line.values.map((value) => value ?? 0))));

  /** The distance of the grid lines: a round number, of which four cover all values. */
  const step = $derived.by(() => {
    const power = 10 ** Math.floor(Math.log10(largest / 4));
    return power * ([1, 2, 5].find((factor) => 4 * factor * power >= largest) ?? 10);
  });

  const x = (time: number) => LEFT_PX + ((time - start) / (end - start)) * (width - LEFT_PX);
  const y = (value: number) => BOTTOM_PX - (value / (4 * step)) * (BOTTOM_PX - TOP_PX);

  const ticks = $derived.by(() => {
    const stepS = TIME_STEPS_S.find((each) => x(start + each) - LEFT_PX >= LABEL_PX) ?? (end - start) / 2;
    const all = Array.from({ length: (end - start) / stepS + 1 }, (_, at) => (Math.ceil(start / stepS) + at) * stepS);
    return all.filter((time) => x(time) < width - LABEL_PX / 3);
  });

  /** A missing value leaves a gap in the line. */
  const pathOf = (values: (number | null)[]) =>
    values.map((value, at) => (value === null ? "" : `${values[at - 1] == null ? "M" : "L"}${x(times[at]!)} ${y(value)}`)).join("");
</script>

<figure class="card" aria-label={title}>
  <figcaption>
    <strong>{title}</strong>
    {#each lines as line, at (line.name)}
      <span class={`line-${at % 5}`}>{#if line.name}<i aria-hidden="true"></i><span>{line.name}</span> {/if}<b>{latest(line.values)}</b></span>
    {/each}
  </figcaption>
  <div bind:clientWidth={width} aria-hidden="true">
    <svg width="100%" height={HEIGHT_PX}>
      {#each [0, 1, 2, 3, 4] as at (at)}
        <path class="grid" d="M{LEFT_PX} {y(at * step)}H{width}" />
        <text x={LEFT_PX - 8} y={y(at * step) + 4} text-anchor="end">{(at * step).toLocaleString(language, { notation: "compact" })}</text>
      {/each}
      {#each ticks as time (time)}
        <path class="grid" d="M{x(time)} {TOP_PX}V{BOTTOM_PX}" />
        <text x={x(time)} y={HEIGHT_PX - 6} text-anchor="middle">{clock.format(time * 1000)}</text>
      {/each}
      {#each lines as line, at (line.name)}<path class={`line-${at % 5}`} d={pathOf(line.values)} />{/each}
    </svg>
  </div>
</figure>

<style>
  figure { padding: 0.7rem 1rem 0.6rem; min-width: 0; }
  figcaption { display: flex; flex-wrap: wrap; gap: 0.1rem 1rem; align-items: center; color: var(--faint); }
  strong { color: var(--text); margin-right: auto; }
  b { margin-left: 0.35rem; color: var(--text); font-weight: 600; font-variant-numeric: tabular-nums; }
  span span { color: var(--faint); }
  svg { display: block; }
  path { fill: none; stroke: currentColor; stroke-width: 2; stroke-linejoin: round; }
  .grid { stroke: var(--line); stroke-width: 1; shape-rendering: crispEdges; }
  text { fill: var(--faint); font-size: 11px; }
  figcaption i { display: inline-block; width: 0.8rem; height: 3px; margin-right: 0.4rem; vertical-align: middle; border-radius: 2px; background: currentColor; }
  .line-0 { color: var(--accent); }
  .line-1 { color: var(--good); }
  .line-2 { color: var(--warn); }
  .line-3 { color: var(--bad); }
  .line-4 { color: var(--faint); }
</style>
