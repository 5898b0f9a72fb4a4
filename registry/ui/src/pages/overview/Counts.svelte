<script lang="ts">
  import { router } from "../../lib/router.svelte";
  import { language } from "../../lib/words";
  import Icon, { type IconName } from "../../parts/Icon.svelte";
  import type { Summary } from "./state.svelte";
  import type { Trouble } from "./troubles";
  import { t } from "./words";

  /** The totals, with the share of failing services and nodes. */
  const { summary, found }: { summary: Summary; found: Trouble[] | null } = $props();

  const failing = (icon: IconName, tone: Trouble["tone"]) =>
    (found ?? []).filter((each) => each.icon === icon && each.tone === tone).length;

  const counts = $derived([
    { page: "services", icon: "services", name: "services", count: summary.Services, healths: true },
    { page: "services", icon: "copy", name: "instances", count: summary.Instances, healths: false },
    { page: "nodes", icon: "nodes", name: "nodes", count: summary.Nodes, healths: true },
    { page: "kv", icon: "kv", name: "keys", count: summary.Keys, healths: false },
  ] as const);
</script>

<ul class="counts">
  {#each counts as { page, icon, name, count, healths } (name)}
    <li>
      <a class="card" href={router.to(page)}>
        <span class="label"><Icon name={icon} size={16} />{t(name, { n: count })}</span>
        <strong>{count.toLocaleString(language)}{name === "keys" && summary.HasMoreKeys ? "+" : ""}</strong>
        <svg class="bar" viewBox="0 0 100 1" preserveAspectRatio="none" aria-hidden="true">
          {#if healths && found && count}
            {@const critical = (failing(page, "critical") / count) * 100}
            {@const warning = (failing(page, "warning") / count) * 100}
            <rect class="good" width="100" height="1" />
            <rect class="warn" width={critical + warning} height="1" />
            <rect class="bad" width={critical} height="1" />
          {/if}
        </svg>
      </a>
    </li>
  {/each}
</ul>

<style>
  .counts { display: grid; gap: 1rem; grid-template-columns: repeat(4, minmax(0, 1fr)); }
  a { display: grid; overflow: hidden; padding: 0.8rem 1rem 0; color: var(--text); }
  a:hover { text-decoration: none; border-color: var(--accent); }
  .label { display: flex; align-items: center; gap: 0.5rem; color: var(--faint); font-weight: 550; }
  strong { font-size: 1.9rem; line-height: 1.35; font-weight: 650; letter-spacing: -0.02em; font-variant-numeric: tabular-nums; }
  .bar { width: calc(100% + 2rem); height: 3px; margin: 0.35rem -1rem 0; }
  .good { fill: var(--good); }
  .warn { fill: var(--warn); }
  .bad { fill: var(--bad); }
  @media (max-width: 40rem) {
    .counts { grid-template-columns: repeat(2, minmax(0, 1fr)); gap: 0.6rem; }
    strong { font-size: 1.5rem; }
  }
</style>
