<script lang="ts">
  import { guard } from "../../lib/access/guard";
  import { searchable, textFilter } from "../../lib/filter";
  import { grouped } from "../../lib/groups";
  import type { Reloaded } from "../../lib/reloaded.svelte";
  import { router } from "../../lib/router.svelte";
  import Ago from "../../parts/Ago.svelte";
  import LongList from "../../parts/LongList.svelte";
  import Notice from "../../parts/Notice.svelte";
  import { nameOf } from "../timeline/entries";
  import { isPublished, rollbackDenial, type Proposal, type Release } from "./releases";
  import State from "./State.svelte";
  import { t } from "./words";

  /** The releases of an application, which is `served` one of them; or without `app` all releases. */
  const { releases, app = "", served = 0, propose }: {
    releases: Pick<Reloaded<Release[] | undefined>, "value" | "problem">;
    app?: string;
    served?: number;
    propose?: (proposal: Proposal) => void;
  } = $props();

  const namesOf = (release: Release) => (app ? [] : release.Applications.map((each) => each.Application));
  const all = $derived(releases.value ?? []);
  const shown = $derived.by(() => {
    const fits = textFilter();
    return all.filter((each) => fits(searchable([`#${each.Number}`, each.Message, each.Commit, nameOf(each.Author ?? undefined), ...namesOf(each)])));
  });

  const isRestorable = ({ Number, Purged, Applications }: Release) => Number < served && !Purged && Applications.every((each) => isPublished(each.State));
</script>

{#if releases.problem}<Notice kind="bad" title={t("failed")}>{releases.problem}</Notice>{/if}
{#if shown.length}
  <div class="card">
    <LongList items={shown} id={(each) => String(each.Number)} label={t("releases")} rowPx={60}>
      {#snippet row(release)}
        {const number = $derived(String(release.Number))}
        {const about = $derived([nameOf(release.Author ?? undefined), release.Commit.replace(/^([\da-f]{8})[\da-f]+/, "$1"), namesOf(release).slice(0, 10).join(", ")])}
        <div class="line">
          <button class="open" onclick={() => router.filter("release", number)}>
            <strong class="faint">#{number}</strong>
            <span class="what">
              <strong class="cut">{release.Message || t("noMessage")}</strong>
              <span class="cut faint"><Ago at={new Date(release.Time)} />{#each about.filter(Boolean) as part}{" · "}{part}{/each}</span>
            </span>
            <span class="row states">
              {#each grouped(release.Applications, (each) => each.State) as [state, [first]] (state)}<State of={first!} />{/each}
              {#if app && release.Applications.some((each) => each.Withdrawn && isPublished(each.State))}<span class="pill">{t("withdrawn")}</span>{/if}
              {#if release.Purged}<span class="pill">{t("purged")}</span>{/if}
              {#if release.Number === served}<span class="pill good">{t("current")}</span>{/if}
            </span>
          </button>
          {#if isRestorable(release)}
            {const title = $derived(t("rollBackTo", { number }))}
            <button class="button action" aria-label={title} {@attach guard(rollbackDenial(app))} onclick={() => propose?.({ app, title, body: { Rollback: { Application: app, To: release.Number } } })}>{t("rollBack")}</button>
          {/if}
        </div>
      {/snippet}
    </LongList>
  </div>
{:else if all.length}
  <Notice title={t("nothing")} />
{:else if releases.value}
  <Notice icon="history" title={t("noReleases")}>{t("noReleasesAbout")} <code>registry release apply DIR -m TEXT</code></Notice>
{/if}

<style>
  .line { display: flex; align-items: center; width: 100%; height: 100%; }
  .open { flex: 1; display: grid; grid-template-columns: minmax(2.5rem, auto) minmax(0, 1fr) auto; gap: 0.75rem; align-items: center; min-width: 0; height: 100%; padding: 0 1rem; border: 0; background: none; text-align: left; cursor: pointer; }
  .what { display: grid; min-width: 0; }
  .action { margin-right: 0.75rem; }
  @media (max-width: 40rem) {
    .open { gap: 0.4rem; padding: 0 0.75rem; }
    .states { flex-direction: column; flex-wrap: nowrap; gap: 0.2rem; align-items: end; max-height: 100%; overflow: hidden; }
    .line:has(.action) .states { display: none; }
  }
</style>
