<script lang="ts">
  import { show, theme, type Theme } from "../lib/theme";
  import { choose, language, words } from "../lib/words";
  import Icon, { type IconName } from "./Icon.svelte";

  const t = words(
    { colours: "Colours", system: "System default", light: "Light", dark: "Dark", language: "中文" },
    { colours: "颜色", system: "跟随系统", light: "浅色", dark: "深色", language: "English" },
  );

  const THEMES: [Theme, IconName][] = [["system", "screen"], ["light", "sun"], ["dark", "moon"]];
</script>

<div class="row">
  <div class="themes" role="group" aria-label={t("colours")}>
    {#each THEMES as [name, icon] (name)}
      <button title={t(name)} aria-label={t(name)} aria-pressed={theme() === name} onclick={() => show(name)}>
        <Icon name={icon} size={16} />
      </button>
    {/each}
  </div>
  <!-- An icon, because a machine without Chinese fonts would show the name as two empty boxes. -->
  <button
    class="button bare push"
    title={t("language")}
    aria-label={t("language")}
    lang={language === "zh" ? "en" : "zh-Hans"}
    onclick={() => choose(language === "zh" ? "en" : "zh")}
  >
    <Icon name="language" />
  </button>
</div>

<style>
  .themes { display: flex; padding: 2px; border: 1px solid var(--line); border-radius: 8px; }
  .themes button { display: grid; place-items: center; width: 1.9rem; height: 1.65rem; padding: 0; border: 0; border-radius: 6px; background: none; color: var(--faint); cursor: pointer; }
  .themes button:hover { color: var(--text); }
  .themes [aria-pressed="true"] { background: var(--accent-bg); color: var(--accent); }
  .row { flex-wrap: nowrap; }
</style>
