<script lang="ts">
  import { HEALTHS, type Health } from "../lib/health";

  /** The share of each health state. Hidden from screen readers, which read the counts next to it. */
  const { healths }: { healths: readonly Health[] } = $props();

  const parts = $derived(
    HEALTHS.map((health) => ({ health, count: healths.filter((each) => each === health).length })).filter(
      (each) => each.count,
    ),
  );
</script>

<div aria-hidden="true">
  {#each parts as { health, count } (health)}<i class={health} style:flex-grow={count}></i>{/each}
</div>

<style>
  div { display: flex; gap: 2px; height: 0.45rem; border-radius: 99px; overflow: hidden; background: var(--line); }
  i { min-width: 0.4rem; background: var(--faint); }
  .critical { background: var(--bad); }
  .warning { background: var(--warn); }
  .maintenance { background: var(--accent); }
  .passing { background: var(--good); }
</style>
