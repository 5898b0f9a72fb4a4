<script lang="ts">
  import { agent } from "../../lib/agent.svelte";
  import { get, type Answer } from "../../lib/api";
  import type { ServiceState } from "../../lib/capacity";
  import { Latest } from "../../lib/connection.svelte";
  import { searchable, textFilter } from "../../lib/filter";
  import { grouped } from "../../lib/groups";
  import { Reloaded } from "../../lib/reloaded.svelte";
  import { router } from "../../lib/router.svelte";
  import type { Api } from "../../lib/schema";
  import { follow } from "../../lib/stream.svelte";
  import Denied from "../../parts/access/Denied.svelte";
  import Empty from "../../parts/access/Empty.svelte";
  import Copy from "../../parts/Copy.svelte";
  import Notice from "../../parts/Notice.svelte";
  import TextFilter from "../../parts/TextFilter.svelte";
  import DirectoryErrors from "./DirectoryErrors.svelte";
  import ReleaseDialog from "./ReleaseDialog.svelte";
  import { applications, releasesOf, type Application } from "./releases";
  import Releases from "./Releases.svelte";
  import Repository from "./Repository.svelte";
  import Tabs from "./Tabs.svelte";
  import { getUnfinished } from "./unfinished.svelte";
  import UnservedCommits from "./UnservedCommits.svelte";
  import { t } from "./words";

  /** The repositories with their applications, and all releases. */

  const PAUSE_MS = 500;
  const EXAMPLE = ["mkdir -p config/web", "echo 'db: {host: localhost, pool: 5}' > config/web/default.yaml", 'registry release apply config/ -m "First release"'].join("\n");

  const tab = $derived(router.place.query.get("tab") === "releases" ? "releases" : "title");
  const listed = new Latest<Answer<Application[]>>((signal, last) => applications({ index: last?.index }, { signal }), PAUSE_MS);
  const releases = new Reloaded(async () => (tab === "releases" ? releasesOf("") : { value: undefined }));
  const repositories = new Reloaded(() => get<Api["RepositoryObject"][]>("/v1/release/repositories"));
  const unfinished = getUnfinished();
  const opened = $derived(router.place.query.get("release"));

  $effect(() => {
    void [tab, listed.value];
    for (const each of [releases, repositories, unfinished]) each.reload();
  });

  const judged = new Reloaded(() => get<ServiceState[]>("/v1/internal/ui/health/services"));
  const services = $derived(new Map(judged.value?.map((each) => [each.Name.toLowerCase(), each])));
  follow({ services: "services" }, { onConnect: judged.reload, onChange: judged.reload });

  const all = $derived(listed.value?.value ?? []);
  const shown = $derived.by(() => {
    const fits = textFilter();
    const fitting = all.filter((each) => fits(searchable([each.Name, each.Repository, ...each.Profiles, each.Message])));
    const urgency = (app: Application) => (app.Rollout ? 2 : Number(app.Behind));
    const groups = grouped(fitting.sort((a, b) => urgency(b) - urgency(a)), (each) => each.Repository);
    // A repository that claims a pattern may serve the searched name, although no application is known.
    for (const { Name, Claims } of repositories.value ?? []) {
      if (!groups.has(Name) && Claims.some((claim) => claim.endsWith("*"))) groups.set(Name, []);
    }
    return groups;
  });
</script>

<div class="head">
  <h1>{t("title")}</h1>
  <span class="faint">{listed.value ? t("count", { n: all.length }) : ""}</span>
  <TextFilter label={t(tab === "releases" ? "searchReleases" : "search")} />
</div>
<div class="stack">
  <Tabs tabs={["title", "releases"]} current={tab} />
  <Denied />
  {#if agent.hasReleaseDirectory}<DirectoryErrors version={listed.value} />{/if}
  <UnservedCommits version={listed.value} />
  {#if tab === "releases"}
    <Releases {releases} />
  {:else if shown.size}
    {#each shown as [name, apps] (name)}
      <Repository {name} repository={repositories.value?.find((each) => each.Name === name)} {apps} {services} />
    {/each}
  {:else if all.length}
    <Notice title={t("nothing")} />
  {:else if listed.value && repositories.value}
    <Empty of="application">
      <Notice title={t("none")} icon="applications">
        <p>{t("noneAbout")}</p>
        <div class="card example"><pre>{EXAMPLE}</pre><Copy text={EXAMPLE} /></div>
        <p>{t("guide")} <code>registry docs config-server</code></p>
      </Notice>
    </Empty>
  {/if}
</div>
{#if opened}{#key opened}<ReleaseDialog app="" number={opened} news={listed.value} onApproved={releases.reload} />{/key}{/if}

<style>
  .example { display: flex; align-items: start; gap: 0.5rem; margin: 1rem 0; padding: 0.8rem 0.5rem 0.8rem 1rem; color: var(--text); text-align: left; }
  .example pre { flex: 1; }
  .example :global(.button.square) { flex: none; margin: 0; }
</style>
