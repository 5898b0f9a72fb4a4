<script lang="ts" module>
  import { createSubscriber } from "svelte/reactivity";

  const STEP_MS = 10_000;

  /** All instances share one timer. */
  const ticks = createSubscriber((update) => {
    const timer = setInterval(update, STEP_MS);
    return () => clearInterval(timer);
  });
</script>

<script lang="ts">
  import { ago } from "../lib/shown";
  import { changedAt } from "../lib/times";
  import { language } from "../lib/words";

  /** How long ago something changed: by its `ModifyIndex`, or at a time. Nothing if unknown. */
  const { index = 0, at = changedAt(index) }: { index?: number; at?: Date | null } = $props();

  const text = $derived((ticks(), at && ago(at)));
</script>

{#if at}<time datetime={at.toISOString()} title={at.toLocaleString(language)}>{text}</time>{/if}

<style>
  time { white-space: nowrap; }
</style>
