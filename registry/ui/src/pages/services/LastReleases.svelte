<script lang="ts">
  import { agent } from "../../lib/agent.svelte";
  import { get } from "../../lib/api";
  import type { Instance } from "../../lib/catalog";
  import { router } from "../../lib/router.svelte";
  import type { Api } from "../../lib/schema";
  import { moment } from "../../lib/shown";
  import { translated } from "../timeline/words";
  import { t } from "./words";

  /** The last releases of the service's applications, and the release that each failing instance has. */
  const { service, failing }: { service: string; failing: Instance[] } = $props();

  const ROWS_MAX = 3;

  async function read(app: string) {
    const [list, status] = await Promise.all([
      get<Api["ReleaseObject"][]>("/v1/release/list", { app }),
      get<Api["ReleaseStatusObject"]>(`/v1/release/status/${encodeURIComponent(app)}`),
    ]);
    return { app, releases: list.value.slice(0, ROWS_MAX), reports: status.value.Instances };
  }

  let applications = $state.raw<Awaited<ReturnType<typeof read>>[]>([]);
  // One text, so that the releases are read again only when other instances fail.
  const places = $derived(failing.map(({ Node, Service }) => `${Node.Node}/${Service.ID}`).join("\n"));
  const isFailing = $derived(new Set(places.split("\n")));

  $effect(() => {
    if (!places || !agent.keyPlugins.includes("appconfig")) return;
    get<{ Name: string }[]>("/v1/release/applications", { service })
      .then(({ value }) => Promise.all(value.map((each) => read(each.Name))))
      .then((found) => (applications = found), () => (applications = []));
  });
</script>

{#each applications.filter((each) => each.releases.length) as { app, releases, reports } (app)}
  <section class="card" aria-label={t("lastReleases", { app })}>
    <header><h2>{t("lastReleases", { app })}</h2></header>
    <ul>
      {#each releases as release (release.Number)}
        {const number = $derived(String(release.Number))}
        <li class="row">
          <a href={router.to("applications", app, { tab: "releases", release: number })}>{t("release", { number })}</a>
          <time datetime={release.Time}>{moment(Date.parse(release.Time))}</time>
          <b>{translated(release.Applications[0]?.State ?? "applied")}</b>
          <span class="faint">{release.Message}</span>
        </li>
      {/each}
      {#each reports.filter((each) => each.Release && isFailing.has(`${each.Node}/${each.Instance}`)).slice(0, ROWS_MAX) as report (report)}
        <li class="row">
          <b>{report.Instance} · {report.Node}</b>
          {t("hasRelease", { number: String(report.Release), time: moment(Date.parse(report.Time ?? "")) })}
        </li>
      {/each}
    </ul>
  </section>
{/each}

<style>
  li { padding: 0.5rem 1rem; overflow-wrap: anywhere; }
  li + li { border-top: 1px solid var(--line); }
</style>
