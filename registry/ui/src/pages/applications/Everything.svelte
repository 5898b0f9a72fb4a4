<script lang="ts">
  import { get, type Answer } from "../../lib/api";
  import type { ServiceState } from "../../lib/capacity";
  import { Latest } from "../../lib/connection.svelte";
  import { searchable, textFilter } from "../../lib/filter";
  import { Reloaded } from "../../lib/reloaded.svelte";
  import { router } from "../../lib/router.svelte";
  import { follow } from "../../lib/stream.svelte";
  import Denied from "../../parts/access/Denied.svelte";
  import Ago from "../../parts/Ago.svelte";
  import Copy from "../../parts/Copy.svelte";
  import LongList from "../../parts/LongList.svelte";
  import Notice from "../../parts/Notice.svelte";
  import TextFilter from "../../parts/TextFilter.svelte";
  import Healthy from "./Healthy.svelte";
  import { applications, releasesOf, SHARED, type Application } from "./releases";
  import Releases from "./Releases.svelte";
  import Tabs from "./Tabs.svelte";
  import { t } from "./words";

  /** The list of applications, and the releases of all of them. */

  const PAUSE_MS = 500;
  const EXAMPLE = ["mkdir -p config/web", "echo 'db: {host: localhost, pool: 5}' > config/web/default.yaml", 'registry release apply config/ -m "First release"'].join("\n");

  const tab = $derived(router.place.query.get("tab") === "releases" ? "releases" : "title");
  const listed = new Latest<Answer<Application[]>>((signal, last) => applications({ index: last?.index }, { signal }), PAUSE_MS);
  const releases = new Reloaded(async () => (tab === "releases" ? releasesOf("") : { value: undefined }));

  $effect(() => {
    void [tab, listed.value];
    releases.reload();
  });

  const judged = new Reloaded(() => get<ServiceState[]>("/v1/internal/ui/health/services"));
  const services = $derived(new Map(judged.value?.map((each) => [each.Name.toLowerCase(), each])));
  follow({ services: "services" }, { onConnect: judged.reload, onChange: judged.reload });

  const all = $derived(listed.value?.value ?? []);
  const shown = $derived.by(() => {
    const fits = textFilter();
    const fitting = all.filter((each) => fits(searchable([each.Name, ...each.Profiles, each.Message])));
    return fitting.sort((a, b) => (b.Rollout ?? 0) - (a.Rollout ?? 0));
  });
</script>

<div class="head">
  <h1>{t("title")}</h1>
  <span class="faint">{listed.value ? t("count", { n: all.filter((each) => each.Name !== SHARED).length }) : ""}</span>
  <TextFilter label={t(tab === "releases" ? "searchReleases" : "search")} />
</div>
<div class="stack">
  <Tabs tabs={["title", "releases"]} current={tab} />
  <Denied />
  {#if tab === "releases"}
    <Releases app="" {releases} served={all.map((each) => each.Release ?? 0)} />
  {:else if shown.length}
    <div class="card">
      <div class="line titles" aria-hidden="true"><span>{t("name")}</span><span>{t("health")}</span><span class="wide">{t("profiles")}</span><span>{t("release")}</span></div>
      <LongList items={shown} id={(each) => each.Name} label={t("title")}>
        {#snippet row(app)}
          {@const service = services.get(app.Name.toLowerCase())}
          <a class="line" href={router.to("applications", app.Name)}>
            <span class="part"><strong class="cut">{app.Name}</strong>{#if app.Rollout}<span class="pill accent">{t("running")} #{app.Rollout}</span>{/if}{#if app.Name === SHARED}<span class="faint small cut wide">{t("forAll")}</span>{/if}</span>
            <span>{#if service}<Healthy healthy={service.Healthy} warning={service.Warning} total={service.Instances} />{/if}</span>
            <span class="cut faint wide">{app.Profiles.join(" · ")}</span>
            <span class="part">
              {#if app.Release}<span class="pill">#{app.Release}</span><span class="cut wide">{app.Message}</span>{:else}<span class="faint cut">{t("unreleased")}</span>{/if}
              {#if app.Time}<span class="push faint wide"><Ago at={new Date(app.Time)} /></span>{/if}
            </span>
          </a>
        {/snippet}
      </LongList>
    </div>
  {:else if all.length}
    <Notice title={t("nothing")} />
  {:else if listed.value}
    <Notice title={t("none")} icon="applications">
      <p>{t("noneAbout")}</p>
      <div class="card example"><pre>{EXAMPLE}</pre><Copy text={EXAMPLE} /></div>
      <p>{t("guide")} <code>registry docs config-server</code></p>
    </Notice>
  {/if}
</div>

<style>
  .line { display: grid; grid-template-columns: minmax(0, 1.2fr) 9rem minmax(0, 0.8fr) minmax(0, 1.8fr); gap: 1rem; align-items: center; width: 100%; height: 100%; padding: 0 1rem; color: var(--text); }
  .line:hover { text-decoration: none; }
  .part { display: flex; gap: 0.6rem; align-items: baseline; min-width: 0; }
  .example { display: flex; align-items: start; gap: 0.5rem; margin: 1rem 0; padding: 0.8rem 0.5rem 0.8rem 1rem; color: var(--text); text-align: left; }
  .example pre { flex: 1; }
  .example :global(.button.square) { flex: none; margin: 0; }
  .titles { height: auto; padding-block: 0.5rem; border-bottom: 1px solid var(--line); color: var(--faint); font-size: 0.88em; font-weight: 600; }
  @media (max-width: 52rem) {
    .line { grid-template-columns: minmax(0, 1fr) 8rem 3.5rem; gap: 0.6rem; padding-inline: 0.75rem; }
    .part { flex-wrap: wrap; row-gap: 0; line-height: 1.2; }
    .wide { display: none; }
  }
</style>
