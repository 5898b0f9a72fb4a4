<script lang="ts">
  import { holdsLeases, type Agent } from "../../lib/catalog";
  import { words } from "../../lib/words";

  /** Whether gossip sees the agent of a node. */
  const { node, agent }: { node: string; agent: Agent } = $props();

  const t = words(
    { alive: "Alive", silent: "No answer", none: "No agent", leases: "Holds leases" },
    { alive: "在线", silent: "无响应", none: "无代理", leases: "存放租约" },
  );
</script>

<span class={agent}><i aria-hidden="true"></i>{t(agent === "none" && holdsLeases(node) ? "leases" : agent)}</span>

<style>
  span { display: inline-flex; align-items: center; gap: 0.4rem; color: var(--faint); white-space: nowrap; }
  i { width: 0.5rem; height: 0.5rem; border-radius: 50%; border: 1px solid currentColor; }
  .alive i { color: var(--good); background: var(--good); }
  .silent { color: var(--bad); }
  .silent i { background: currentColor; }
</style>
