<script lang="ts">
  import { connection, type Condition } from "../lib/connection.svelte";
  import { leader } from "../lib/leader.svelte";
  import { words } from "../lib/words";

  /** The connection state in one word. `Outage` shows the details. */
  const t = words(
    { idle: "", denied: "", connecting: "Connecting", live: "Live", stalled: "Out of date", lost: "Offline", refused: "Out of date" },
    { idle: "", denied: "", connecting: "连接中", live: "实时", stalled: "非最新", lost: "离线", refused: "非最新" },
  );

  const condition: Condition = $derived(leader.outage && connection.condition !== "lost" ? "stalled" : connection.condition);
  const text = $derived(t(condition));
</script>

{#if text}
  <span class={["push", condition]}><i aria-hidden="true"></i>{text}</span>
{/if}

<style>
  span { display: flex; align-items: center; gap: 0.45rem; color: var(--faint); font-weight: 550; white-space: nowrap; }
  i { flex: none; width: 0.5rem; height: 0.5rem; border-radius: 50%; background: currentColor; }
  .live i { background: var(--good); box-shadow: 0 0 0 3px var(--good-bg); }
  .lost, .stalled, .refused { color: var(--bad); }
</style>
