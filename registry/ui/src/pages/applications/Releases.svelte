<script lang="ts">
  import { guard } from "../../lib/access/guard";
  import { searchable, textFilter } from "../../lib/filter";
  import type { Reloaded } from "../../lib/reloaded.svelte";
  import { router } from "../../lib/router.svelte";
  import Ago from "../../parts/Ago.svelte";
  import LongList from "../../parts/LongList.svelte";
  import Notice from "../../parts/Notice.svelte";
  import { nameOf } from "../timeline/entries";
  import ReleaseDialog from "./ReleaseDialog.svelte";
  import { rollbackDenial, ownerOf, isRestorable, type Release, type Target } from "./releases";
  import Rollback from "./Rollback.svelte";
  import State from "./State.svelte";
  import { t } from "./words";

  /** The releases of an application, or with "" of all. The URL parameter `release` opens one. */
  const { app, releases, served }: { app: string; releases: Pick<Reloaded<Release[] | undefined>, "value" | "problem">; served: number[] } = $props();

  const all = $derived(releases.value ?? []);
  const shown = $derived.by(() => {
    const fits = textFilter();
    return all.filter((each) => fits(searchable([`#${each.Number}`, each.Message, each.Commit, nameOf(each.Author), ...each.Changed])));
  });
  const wanted = $derived(router.place.query.get("release"));
  const chosen = $derived(all.find((each) => String(each.Number) === wanted));

  let target = $state.raw<Target>();

  function ask(release: Release): void {
    router.filter("release", "");
    target = { release, app: ownerOf(release, app) };
  }

  const denial = (release: Release) => rollbackDenial(app ? [ownerOf(release, app)] : release.Applications);
</script>

{#if releases.problem}<Notice kind="bad" title={t("failed")}>{releases.problem}</Notice>{/if}
{#if wanted && releases.value && !chosen}<Notice kind="warn" title={t("gone", { number: wanted })} />{/if}
{#if shown.length}
  <div class="card">
    <LongList items={shown} id={(each) => String(each.Number)} label={t("releases")} rowPx={60}>
      {#snippet row(release)}
        {@const owners = app ? [ownerOf(release, app)].filter((each) => each !== app) : release.Changed}
        <div class="line">
          <button class="open" onclick={() => router.filter("release", String(release.Number))}>
            <strong class="faint">#{release.Number}</strong>
            <span class="what">
              <strong class="cut">{release.Message || t("noMessage")}</strong>
              <span class="cut faint"><Ago at={new Date(release.Time)} />{["", nameOf(release.Author), release.Commit?.replace(/^([\da-f]{8})[\da-f]+/, "$1"), owners.slice(0, 10).join(", "), release.Reason].filter((each, at) => each || !at).join(" · ")}</span>
            </span>
            <State {release} isServed={served.includes(release.Number)} />
          </button>
          <span class="action">
            {#if isRestorable(release) && !served.includes(release.Number)}
              <button class="button" aria-label={t("rollBackTo", { number: String(release.Number) })} {@attach guard(denial(release))} onclick={() => ask(release)}>{t("rollBack")}</button>
            {/if}
          </span>
        </div>
      {/snippet}
    </LongList>
  </div>
{:else if all.length}
  <Notice title={t("nothing")} />
{:else if releases.value}
  <Notice icon="history" title={t("noReleases")}>{t("noReleasesAbout")} <code>registry release apply DIR -m TEXT</code></Notice>
{/if}
{#if chosen}
  {#key chosen.Number}
    <ReleaseDialog {app} release={chosen} others={all} isServed={served.includes(chosen.Number)} denial={denial(chosen)} rollBack={ask} />
  {/key}
{/if}
{#if target}<Rollback {target} close={() => (target = undefined)} />{/if}

<style>
  .line { display: flex; align-items: center; width: 100%; height: 100%; }
  .open { flex: 1; display: grid; grid-template-columns: minmax(2.5rem, auto) minmax(0, 1fr) auto; gap: 0.75rem; align-items: center; min-width: 0; height: 100%; padding: 0 1rem; border: 0; background: none; text-align: left; cursor: pointer; }
  .what { display: grid; min-width: 0; }
  .action { width: 7.5rem; padding-right: 1rem; text-align: right; }
  @media (max-width: 40rem) {
    .open { gap: 0.4rem; padding: 0 0.75rem; }
    .action { display: none; }
  }
</style>
