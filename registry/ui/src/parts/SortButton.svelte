<script lang="ts">
  import { chosenOrder, readOrder, type Column } from "../lib/order";
  import { router } from "../lib/router.svelte";
  import { words } from "../lib/words";
  import Icon from "./Icon.svelte";

  /** A column title. Clicks cycle through ascending, descending and the default order. */
  const { column, isNumber = false }: { column: Pick<Column<never>, "id" | "title">; isNumber?: boolean } = $props();

  const t = words(
    { by: "Sort by: {title}", up: "ascending", down: "descending" },
    { by: "排序：{title}", up: "升序", down: "降序" },
  );

  const now = $derived(readOrder(chosenOrder()));
  const isChosen = $derived(now.id === column.id);
  const next = $derived(!isChosen ? column.id : now.isReversed ? "" : `-${column.id}`);
  const name = $derived(
    t("by", { title: column.title }) + (isChosen ? `, ${t(now.isReversed ? "down" : "up")}` : ""),
  );
</script>

<button class={{ isNumber, isChosen }} aria-label={name} title={name} onclick={() => router.filter("sort", next)}>
  {column.title}{#if isChosen}<span class={{ up: !now.isReversed }}><Icon name="down" size={12} /></span>{/if}
</button>

<style>
  button { display: flex; align-items: center; gap: 0.3rem; min-height: 2rem; padding: 0; border: 0; background: none; color: var(--faint); font-size: 0.88em; font-weight: 600; text-align: left; cursor: pointer; white-space: nowrap; }
  button:hover, .isChosen { color: var(--text); }
  .isNumber { justify-content: flex-end; }
  span { display: flex; }
  .up { transform: scaleY(-1); }
</style>
