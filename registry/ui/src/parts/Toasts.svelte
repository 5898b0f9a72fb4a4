<script lang="ts">
  import { dismiss, toasts } from "../lib/toasts.svelte";
  import { words } from "../lib/words";
  import Icon from "./Icon.svelte";

  const t = words({ dismiss: "Dismiss" }, { dismiss: "忽略" });
</script>

<ol aria-live="polite">
  {#each toasts as toast (toast.id)}
    <li class={{ problem: toast.isProblem }}>
      <Icon name={toast.isProblem ? "warning" : "check"} />
      <span>{toast.text}</span>
      <button class="button bare square" aria-label={t("dismiss")} onclick={() => dismiss(toast.id)}>
        <Icon name="close" size={16} />
      </button>
    </li>
  {/each}
</ol>

<style>
  ol { position: fixed; z-index: 60; right: 1rem; bottom: 1rem; display: grid; gap: 0.5rem; width: min(26rem, calc(100vw - 2rem)); }
  li { display: flex; align-items: center; gap: 0.6rem; padding: 0.45rem 0.4rem 0.45rem 0.9rem; background: var(--raised); border: 1px solid var(--line); border-radius: 9px; box-shadow: var(--shadow); color: var(--good); }
  li.problem { color: var(--bad); }
  span { flex: 1; color: var(--text); overflow-wrap: anywhere; }
</style>
