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
  import { ago, duration } from "../lib/shown";
  import { changedAt } from "../lib/times";
  import { language, words } from "../lib/words";

  /** How long ago something changed: by its `ModifyIndex`, or at a time. Nothing if unknown.
   * With `isLasting`, how long the state since then has lasted. */
  const { index = 0, at = changedAt(index), isLasting = false }: { index?: number; at?: Date | null; isLasting?: boolean } = $props();

  const t = words({ lasting: "for {time}" }, { lasting: "已持续 {time}" });
  const lasting = (since: Date) => t("lasting", { time: duration((Date.now() - Number(since)) / 1000) });
  const text = $derived((ticks(), at && (isLasting ? lasting(at) : ago(at))));
</script>

{#if at}<time datetime={at.toISOString()} title={at.toLocaleString(language)}>{text}</time>{/if}

<style>
  time { white-space: nowrap; }
</style>
