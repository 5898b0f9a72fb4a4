<script lang="ts">
  import { healthName, type Health } from "../lib/health";

  /** Colour and word, so that it can be read without colours. */
  const { health, count }: { health: Health; count?: number } = $props();
</script>

<span class={["badge", health]}>
  <i aria-hidden="true"></i>{#if count !== undefined}<b>{count}</b>{/if}{healthName(health)}
</span>

<style>
  .badge {
    display: inline-flex;
    width: fit-content;
    align-items: center;
    gap: 0.35rem;
    padding: 0.08rem 0.6rem 0.08rem 0.5rem;
    border-radius: 99px;
    font-size: 0.88em;
    font-weight: 600;
    white-space: nowrap;
    color: var(--faint);
    background: var(--hover);
  }
  i { width: 0.5rem; height: 0.5rem; border-radius: 50%; background: currentColor; }
  .critical { color: var(--bad); background: var(--bad-bg); }
  .critical i { border-radius: 1px; transform: rotate(45deg); }
  .warning { color: var(--warn); background: var(--warn-bg); }
  .warning i { border-radius: 1px; }
  .maintenance, .drained { color: var(--accent); background: var(--accent-bg); }
  .maintenance i, .drained i { border: 2px solid; background: none; }
  .passing { color: var(--good); background: var(--good-bg); }
  b { font-variant-numeric: tabular-nums; }
</style>
