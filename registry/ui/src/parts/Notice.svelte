<script lang="ts">
  import type { Snippet } from "svelte";
  import Icon, { type IconName } from "./Icon.svelte";

  /** A message for an empty result, a fact, a warning or an error. */
  const {
    kind = "empty",
    title,
    icon = kind === "empty" ? "search" : "warning",
    children,
  }: {
    kind?: "empty" | "info" | "warn" | "bad";
    title: string;
    icon?: IconName;
    children?: Snippet;
  } = $props();
</script>

<div class={["notice", kind]} role={kind === "bad" ? "alert" : "status"}>
  <Icon name={icon} size={20} />
  <div>
    <strong>{title}</strong>
    {#if children}<div>{@render children()}</div>{/if}
  </div>
</div>

<style>
  .notice { display: flex; gap: 0.75rem; padding: 0.8rem 1rem; border-radius: var(--radius); }
  .notice > div { min-width: 0; overflow-wrap: anywhere; }
  .empty { flex-direction: column; align-items: center; text-align: center; padding: 3rem 1rem; color: var(--faint); }
  .empty strong { color: var(--text); }
  .notice :global(.button) { margin-top: 0.6rem; }
  .warn { color: var(--warn); background: var(--warn-bg); }
  .bad { color: var(--bad); background: var(--bad-bg); }
</style>
