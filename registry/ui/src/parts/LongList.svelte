<script lang="ts" generics="T">
  import type { Snippet } from "svelte";
  import { SvelteMap } from "svelte/reactivity";

  /**
   * A virtual list: only visible rows are rendered. An expanded row shows `inside` below it. The
   * arrow keys move between rows.
   */
  const {
    items,
    id,
    row,
    rowPx = 44,
    label,
    inside,
    isOpen = () => false,
  }: {
    items: readonly T[];
    id: (item: T) => string;
    row: Snippet<[T]>;
    rowPx?: number;
    label: string;
    inside?: Snippet<[T]>;
    isOpen?: (item: T) => boolean;
  } = $props();

  /** Rows beyond each edge, so that quick scrolling shows no gap. */
  const SPARE = 12;
  /** The assumed height of an expanded part until it is measured. */
  const GUESS_PX = 200;

  let list: HTMLElement;
  let top = $state(0);
  let height = $state(innerHeight);

  /** The measured heights of the expanded parts. */
  const measured = new SvelteMap<string, number>();

  const unfolded = $derived(
    inside
      ? items.flatMap((item, at) => (isOpen(item) ? { at, px: measured.get(id(item)) ?? GUESS_PX } : []))
      : [],
  );

  function look(): void {
    top = Math.max(0, -list.getBoundingClientRect().top);
    height = innerHeight;
  }

  function topOf(at: number): number {
    return unfolded.reduce((px, each) => px + (each.at < at ? each.px : 0), at * rowPx);
  }

  /** Returns the index of the row at this offset. */
  function rowAt(px: number): number {
    let rest = px;
    for (const each of unfolded) {
      if (rest < (each.at + 1) * rowPx) break;
      rest = Math.max(rest - each.px, each.at * rowPx);
    }
    return Math.floor(rest / rowPx);
  }

  const first = $derived(Math.max(0, rowAt(top) - SPARE));
  const last = $derived(Math.min(items.length, rowAt(top + height) + 1 + SPARE));

  const MAIN = "a, button";

  function onkeydown(event: KeyboardEvent): void {
    const step = { ArrowDown: "nextElementSibling", ArrowUp: "previousElementSibling" } as const;
    const way = step[event.key as keyof typeof step];
    const here = (event.target as Element).closest("[role=listitem]");
    if (!way || !here || event.target !== here.querySelector(MAIN)) return;
    event.preventDefault();
    here[way]?.querySelector<HTMLElement>(MAIN)?.focus();
  }
</script>

<svelte:window onscroll={look} onresize={look} />
<!-- svelte-ignore a11y_no_noninteractive_element_interactions (the keys only move the focus) -->
<div class="list" role="list" aria-label={label} bind:this={list} style:height="{topOf(items.length) - 1}px" {onkeydown}>
  {#each items.slice(first, last) as item, at (id(item))}
    <div class="item" role="listitem" aria-setsize={items.length} aria-posinset={first + at + 1} style:transform="translateY({topOf(first + at)}px)">
      <div class="row" style:height="{rowPx}px">{@render row(item)}</div>
      {#if inside && isOpen(item)}
        <div class="inside" bind:offsetHeight={null, (px) => px && measured.set(id(item), px)}>{@render inside(item)}</div>
      {/if}
    </div>
  {/each}
</div>

<style>
  /* The edges are those of the card that it is in, the last line too. */
  .list { position: relative; contain: layout style; overflow: clip; border-radius: 0 0 calc(var(--radius) - 1px) calc(var(--radius) - 1px); }
  .item { position: absolute; inset: 0 0 auto; }
  .row, .inside { border-bottom: 1px solid var(--line); }
  .item :global(:is(a, button)) { scroll-margin: 4rem 0 1rem; }
  .row { display: flex; align-items: center; }
  .row :global(:focus-visible) { outline-offset: -2px; }
  .row:hover { background: var(--hover); }
</style>
