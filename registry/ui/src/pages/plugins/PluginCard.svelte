<script lang="ts">
  import { language } from "../../lib/words";
  import Panels from "../../parts/Panels.svelte";
  import { errorsOf, hookName, stateOf, type Plugin } from "./plugin";
  import { t } from "./words";

  const { plugin }: { plugin: Plugin } = $props();

  const settings = $derived(Object.entries(plugin.Settings ?? {}));
  const state = $derived(stateOf(plugin));
  const meanMs = $derived(plugin.Calls ? plugin.TimeMs / plugin.Calls : 0);
  const number = (value: number) => value.toLocaleString(language, { maximumFractionDigits: 2 });
  const shown = (value: unknown) => (typeof value === "string" ? value : JSON.stringify(value));
</script>

<article class="card">
  <header>
    <h2>{plugin.Name}</h2>
    {#if plugin.Version}<span class="faint">{plugin.Version}</span>{/if}
    <span class={["state push", state]}>{t(state)}</span>
  </header>
  <div class="inside stack">
    {#each Object.entries(plugin.LeftAlone) as [hook, seconds] (hook)}
      <p class="alone text">{t("aloneAbout", { hook: hookName(hook), seconds: Math.ceil(seconds) })}</p>
    {/each}
    {#each plugin.NeedsRestart as hook (hook)}
      <p class="restart text">{t("restartAbout", { hook: hookName(hook) })}</p>
    {/each}
    {#if plugin.CheckErrorCount}<p class="failed text">{t("checkErrors", { n: plugin.CheckErrorCount, type: plugin.LastCheckError ?? "" })}</p>{/if}
    {#if !plugin.Configured}<p class="waiting text">{t("waitingAbout", { name: plugin.Name })}</p>{/if}
    <dl class="figures">
      <div><dt>{t("calls")}</dt><dd>{number(plugin.Calls)}</dd></div>
      <div><dt>{t("errors")}</dt><dd class={{ bad: errorsOf(plugin) > 0 }}>{number(errorsOf(plugin))}</dd></div>
      <div><dt>{t("mean")}</dt><dd>{number(meanMs)} ms</dd></div>
      <div><dt>{t("outstanding")}</dt><dd>{number(plugin.Outstanding)}</dd></div>
    </dl>
    <dl class="facts">
      <dt>{t("hooks")}</dt><dd>{plugin.Hooks.map(hookName).join(", ") || "–"}</dd>
      <dt>{t("source")}</dt><dd>{plugin.Source}</dd>
      {#if settings.length}
        <dt>{t("settings")}</dt>
        <dd><ul>{#each settings as [name, value] (name)}<li><code>{name} = {shown(value)}</code></li>{/each}</ul></dd>
      {/if}
      {#if plugin.Errors.length}
        <dt>{t("lastErrors")}</dt>
        <dd><ul>{#each plugin.Errors as error (error)}<li class="bad"><code>{error}</code></li>{/each}</ul></dd>
      {/if}
    </dl>
    <Panels page="overview" plugin={plugin.Name} />
  </div>
</article>

<style>
  h2 { overflow-wrap: anywhere; }
  .state { padding: 0.08rem 0.6rem; border-radius: 99px; font-size: 0.88em; font-weight: 600; }
  .fine { color: var(--good); background: var(--good-bg); }
  .failed, .restart, .waiting { color: var(--warn); background: var(--warn-bg); }
  .alone { color: var(--bad); background: var(--bad-bg); }
  .text { padding: 0.5rem 0.8rem; border-radius: 7px; }
  .bad { color: var(--bad); }
  .figures { display: flex; flex-wrap: wrap; gap: 0.5rem 2.5rem; }
  .figures dd { font-size: 1.2rem; font-weight: 600; font-variant-numeric: tabular-nums; }
  dt { color: var(--faint); }
  .facts { display: grid; grid-template-columns: max-content minmax(0, 1fr); gap: 0.35rem 1.25rem; }
  .facts dd { overflow-wrap: anywhere; }
</style>
