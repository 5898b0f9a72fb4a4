<script lang="ts">
  import { tick, untrack } from "svelte";
  import { router } from "../../lib/router.svelte";
  import Icon from "../../parts/Icon.svelte";
  import { parentOf } from "./names";
  import { placeOf } from "./places";
  import type { Row, Tree } from "./tree.svelte";
  import { t } from "./words";

  /**
   * The tree of keys. Only visible rows are rendered, so the tree holds the focus and names the
   * active row with `aria-activedescendant`.
   */
  const { tree, name }: { tree: Tree; name: string } = $props();

  const ROW_PX = 30;
  const SPARE = 10;
  /** Letters typed within this interval form one search text. */
  const TYPING_MS = 700;

  let frame: HTMLElement;
  let top = $state(0);
  let height = $state(0);
  let active = $state("");
  let typed = "";
  let typedAt = -Infinity;

  const rows = $derived(tree.rows);
  const at = $derived(rows.findIndex((row) => row.name === active));
  const first = $derived(Math.max(0, Math.floor(top / ROW_PX) - SPARE));
  const last = $derived(Math.min(rows.length, Math.ceil((top + height) / ROW_PX) + SPARE));

  $effect(() => {
    active = name;
  });
  // The active row may appear later, when its folder has loaded.
  const isThere = $derived(at >= 0);
  $effect(() => {
    void [name, isThere];
    untrack(() => show(at));
  });

  function show(index: number): void {
    if (index < 0 || !frame) return;
    const from = index * ROW_PX;
    if (from < frame.scrollTop) frame.scrollTop = from;
    else if (from + ROW_PX > frame.scrollTop + frame.clientHeight) frame.scrollTop = from + ROW_PX - frame.clientHeight;
  }

  async function move(index: number): Promise<void> {
    const row = rows[Math.max(0, Math.min(index, rows.length - 1))];
    if (!row) return;
    active = row.name;
    await tick();
    show(at);
  }

  function onkeydown(event: KeyboardEvent): void {
    if (event.ctrlKey || event.metaKey || event.altKey) return;
    const row = rows[at];
    const page = Math.max(1, Math.floor(height / ROW_PX) - 1);
    const moves: Record<string, number> = {
      ArrowDown: at + 1, ArrowUp: at - 1, Home: 0, End: rows.length - 1, PageDown: at + page, PageUp: at - page,
    };
    if (event.key in moves) void move(moves[event.key]!);
    else if (event.key === "ArrowRight" && row?.isFolder) row.isOpen ? void move(at + 1) : tree.toggle(row.name, true);
    else if (event.key === "ArrowLeft" && row?.isOpen) tree.toggle(row.name, false);
    else if (event.key === "ArrowLeft" && row) void move(rows.findIndex((each) => each.name === parentOf(row.name)));
    else if ((event.key === "Enter" || event.key === " ") && row) router.go(placeOf(row.name));
    else if (event.key.length === 1) jump(event.key.toLowerCase(), event.timeStamp);
    else return;
    event.preventDefault();
  }

  /** Moves to the next row whose label starts with the typed text. */
  function jump(letter: string, time: number): void {
    const isNew = time - typedAt > TYPING_MS;
    typed = isNew ? letter : typed + letter;
    typedAt = time;
    const from = isNew ? at + 1 : Math.max(at, 0);
    const fits = (row: Row) => row.label.toLowerCase().startsWith(typed);
    const found = rows.findIndex((row, index) => index >= from && fits(row));
    const next = found < 0 ? rows.findIndex(fits) : found;
    if (next >= 0) void move(next);
  }

  function onclick(event: MouseEvent, row: Row): void {
    if (event.ctrlKey || event.metaKey || event.shiftKey) return;
    active = row.name;
    const isArrow = (event.target as Element).closest(".arrow");
    // A second click on the open folder closes it.
    if (isArrow || (row.isFolder && row.name === name)) {
      event.preventDefault();
      tree.toggle(row.name);
    }
    frame.focus({ preventScroll: true });
  }
</script>

<div class="tree" role="tree" tabindex="0" aria-label={t("top")} aria-activedescendant={at < 0 ? undefined : `key-${at}`} bind:this={frame} bind:clientHeight={height} onscroll={() => (top = frame.scrollTop)} {onkeydown}>
  <div class="rows" role="none" style:height="{rows.length * ROW_PX}px">
    {#each rows.slice(first, last) as row, index (row.name)}
      <a
        id="key-{first + index}"
        role="treeitem"
        tabindex="-1"
        href={placeOf(row.name)}
        class={{ active: row.name === active, folder: row.isFolder }}
        aria-selected={row.name === name}
        aria-expanded={row.isFolder ? row.isOpen : undefined}
        aria-level={row.level}
        aria-posinset={row.position}
        aria-setsize={row.count}
        title={row.name}
        style:transform="translateY({(first + index) * ROW_PX}px)"
        style:padding-left="{row.level * 0.95 - 0.6}rem"
        onclick={(event) => onclick(event, row)}
      >
        <span class={["arrow", { open: row.isOpen }]}>{#if row.isFolder}<Icon name="next" size={14} />{/if}</span>
        <Icon name={row.isFolder ? "folder" : "file"} size={15} />
        <span class="cut">{row.isFolder ? row.label.slice(0, -1) || "/" : row.label}</span>
      </a>
    {/each}
  </div>
</div>

<style>
  .tree { position: relative; overflow: auto; flex: 1; min-height: 6rem; padding: 0.3rem 0; outline-offset: -2px; }
  .rows { position: relative; contain: layout; }
  a { position: absolute; inset: 0 0 auto; height: 30px; display: flex; align-items: center; gap: 0.35rem; padding-right: 0.6rem; color: var(--faint); outline: none; }
  a:hover { background: var(--hover); text-decoration: none; }
  .cut { color: var(--text); }
  [aria-selected="true"] { background: var(--accent-bg); color: var(--accent); }
  [aria-selected="true"] .cut { color: var(--accent); font-weight: 600; }
  .tree:focus-visible .active { outline: 2px solid var(--accent); outline-offset: -2px; border-radius: 4px; }
  .arrow { display: grid; place-items: center; width: 1.25rem; height: 100%; flex: none; }
  .arrow :global(svg) { transition: transform 0.12s; }
  .arrow.open :global(svg) { transform: rotate(90deg); }
</style>
