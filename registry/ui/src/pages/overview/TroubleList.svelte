<script lang="ts">
  import Ago from "../../parts/Ago.svelte";
  import Icon from "../../parts/Icon.svelte";
  import Remedy from "./Remedy.svelte";
  import type { Trouble } from "./troubles";
  import { t } from "./words";

  /** `step` rows are shown at first, and with each click for more. */
  const { title, found, step = 25 }: { title: string; found: Trouble[]; step?: number } = $props();

  /** The maximum number of lines shown per problem. */
  const LINES_MAX = 3;
  let steps = $state(1);
  const shown = $derived(steps * step);
</script>

<section class="card" aria-label={title}>
  <header><h2>{title}</h2></header>
  <ul>
    {#each found.slice(0, shown) as trouble (trouble.id)}
      <li>
        <a href={trouble.address}>
          <span class={["sign", trouble.tone]}><Icon name={trouble.icon} size={16} /></span>
          <span class="what">
            <span class="title">
              <strong>{trouble.title}</strong>
              <span class={["about", trouble.tone]}>{trouble.about}</span>
              {#each trouble.notes ?? [] as note (note)}<span class="faint small">{note}</span>{/each}
              {#if trouble.since}<span class="push faint small"><Ago at={new Date(trouble.since)} isLasting={trouble.tone !== "passing"} /></span>{/if}
            </span>
            {#each trouble.lines.slice(0, LINES_MAX) as line (line.id)}
              <span class={["line", trouble.remedy && "whole"]}>{#if line.name}<b>{line.name}</b>{/if}<span title={line.text}>{line.text}</span></span>
            {/each}
            {#if trouble.lines.length > LINES_MAX}<span class="faint">{t("more", { n: trouble.lines.length - LINES_MAX })}</span>{/if}
            {#if trouble.remedy}
              <span class="remedy"><Remedy text={trouble.remedy} /></span>
            {/if}
          </span>
          <Icon name="next" size={14} />
        </a>
      </li>
    {/each}
  </ul>
  {#if found.length > shown}
    <button class="button bare" onclick={() => steps++}>{t("more", { n: found.length - shown })}</button>
  {/if}
</section>

<style>
  li + li { border-top: 1px solid var(--line); }
  a { display: flex; align-items: center; gap: 0.85rem; padding: 0.7rem 1rem; color: var(--text); }
  a:hover { background: var(--hover); text-decoration: none; }
  a > :global(svg) { color: var(--faint); }
  .sign { display: grid; place-items: center; align-self: start; flex: none; width: 2rem; height: 2rem; border-radius: 8px; }
  .critical { color: var(--bad); }
  .warning { color: var(--warn); }
  .maintenance { color: var(--accent); }
  .passing { color: var(--good); }
  .sign.maintenance { background: var(--accent-bg); }
  .sign.passing { background: var(--good-bg); }
  .sign.critical { background: var(--bad-bg); }
  .sign.warning { background: var(--warn-bg); }
  .what { flex: 1; display: grid; grid-template-columns: minmax(0, 1fr); min-width: 0; }
  .title { display: flex; flex-wrap: wrap; gap: 0 0.6rem; align-items: baseline; overflow-wrap: anywhere; }
  .about { font-size: 0.92em; font-weight: 550; }
  .line { display: flex; gap: 0.6rem; min-width: 0; white-space: nowrap; color: var(--faint); font-size: 0.92em; }
  .line b { flex: none; max-width: 45%; overflow: hidden; text-overflow: ellipsis; font-weight: 550; }
  .line span { display: -webkit-box; -webkit-box-orient: vertical; -webkit-line-clamp: 4; line-clamp: 4; overflow: hidden; white-space: normal; overflow-wrap: anywhere; }
  .whole, .remedy { white-space: normal; overflow-wrap: anywhere; font-size: 0.92em; }
  .button { width: 100%; }
  @media (max-width: 40rem) {
    a { padding: 0.7rem 0.75rem; }
    .push { margin-left: 0; }
    .line { flex-wrap: wrap; row-gap: 0; }
    .line b { max-width: 100%; }
  }
</style>
