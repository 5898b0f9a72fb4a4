<script lang="ts">
  import { healthName, HEALTHS, type Health } from "../lib/health";
  import { router } from "../lib/router.svelte";
  import { words } from "../lib/words";

  /** Filter buttons with a count per health state. The URL parameter is `health`. `total` is needed if an item can have two states. */
  const { healths, total = healths.length }: { healths: readonly Health[]; total?: number } = $props();

  const t = words({ all: "All", by: "Filter by health" }, { all: "全部", by: "按健康状态筛选" });

  const chosen = $derived(router.place.query.get("health") ?? "");
  const counts = $derived(
    HEALTHS.map((health) => ({ health, count: healths.filter((each) => each === health).length })),
  );
</script>

<div class="row" role="group" aria-label={t("by")}>
  <button aria-pressed={!chosen} onclick={() => router.filter("health", "")}>{t("all")} <b>{total}</b></button>
  {#each counts as { health, count } (health)}
    {#if count || chosen === health}
      <button class={health} aria-pressed={chosen === health} onclick={() => router.filter("health", chosen === health ? "" : health)}>
        {healthName(health)} <b>{count}</b>
      </button>
    {/if}
  {/each}
</div>

<style>
  button { min-height: 2rem; padding: 0.15rem 0.75rem; border: 1px solid var(--line); border-radius: 99px; background: var(--card); color: var(--faint); cursor: pointer; }
  button:hover { background: var(--hover); }
  b { font-variant-numeric: tabular-nums; color: var(--text); margin-left: 0.15rem; }
  [aria-pressed="true"] { border-color: var(--accent); background: var(--accent-bg); color: var(--accent); }
  .critical b { color: var(--bad); }
  .warning b { color: var(--warn); }
  .passing b { color: var(--good); }
</style>
