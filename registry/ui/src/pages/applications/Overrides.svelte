<script lang="ts">
  import Ago from "../../parts/Ago.svelte";
  import LongList from "../../parts/LongList.svelte";
  import Notice from "../../parts/Notice.svelte";
  import { nameOf } from "../timeline/entries";
  import Patch from "./Patch.svelte";
  import { textOf, type Override } from "./releases";
  import { t } from "./words";

  /** The values of an application that are not in its files. */
  const { app, overrides }: { app: string; overrides: Override[] } = $props();

  const scopeOf = ({ Instance, Profile }: Override) => (Instance ? `${t("instance")} ${Instance}` : Profile || "default");
</script>

{#if overrides.length}
  <p class="faint">{t("overridesAbout")} <code>registry release unset</code></p>
  {#if overrides.some((each) => !each.Secret)}<Patch {app} />{/if}
  <div class="card">
    <LongList items={overrides} id={(each) => textOf([each.Profile, each.Instance, each.Name])} label={t("overrides")} rowPx={60}>
      {#snippet row(each)}
        <div class="line">
          <span class="what">
            <span class="cut mono"><strong>{each.Name}</strong> {#if each.Secret}<span class="faint">{t("secret")}</span>{:else}{textOf(each.Value)}{/if}</span>
            <span class="cut faint"><Ago at={new Date(each.Time)} />{#each [nameOf(each.Author ?? undefined), each.Message].filter(Boolean) as part}{" · "}{part}{/each}</span>
          </span>
          <span class="pill cut">{scopeOf(each)}</span>
        </div>
      {/snippet}
    </LongList>
  </div>
{:else}
  <Notice title={t("noOverrides")} />
{/if}

<style>
  .line { display: flex; gap: 1rem; align-items: center; width: 100%; padding: 0 1rem; }
  .what { flex: 1; display: grid; min-width: 0; }
  .pill { max-width: 40%; }
</style>
