<script lang="ts">
  import { router } from "../../lib/router.svelte";
  import { DAY_MS, duration } from "./durations";
  import { RANGES } from "./filter";
  import { t } from "./words";

  /** Buttons for the length of the range. The URL parameter is `since`. */
  const { rangeMs }: { rangeMs: number } = $props();
</script>

<div role="group" aria-label={t("range")}>
  {#each RANGES as [name, ms] (name)}
    <button aria-pressed={ms === rangeMs} onclick={() => router.filter("since", name)}>{ms === DAY_MS ? t("hours", { n: 24 }) : duration(ms)}</button>
  {/each}
</div>

<style>
  div { display: inline-flex; padding: 2px; border: 1px solid var(--line); border-radius: 8px; background: var(--card); }
  button { min-height: 1.85rem; padding: 0 0.6rem; border: 0; border-radius: 6px; background: none; color: var(--faint); white-space: nowrap; cursor: pointer; }
  button:hover { background: var(--hover); }
  button[aria-pressed="true"] { background: var(--accent-bg); color: var(--accent); font-weight: 600; }
</style>
