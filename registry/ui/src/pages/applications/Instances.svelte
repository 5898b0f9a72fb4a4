<script lang="ts">
  import { searchable, textFilter } from "../../lib/filter";
  import { grouped } from "../../lib/groups";
  import { worst } from "../../lib/health";
  import { router } from "../../lib/router.svelte";
  import Ago from "../../parts/Ago.svelte";
  import HealthBadge from "../../parts/HealthBadge.svelte";
  import LongList from "../../parts/LongList.svelte";
  import Notice from "../../parts/Notice.svelte";
  import TextFilter from "../../parts/TextFilter.svelte";
  import { releaseAddress, type Report, type Status } from "./releases";
  import { t } from "./words";

  /** Which instance runs which release. */
  const { app, status }: { app: string; status: Status } = $props();

  /** The states that need attention come first. */
  const TONES = { rejects: "bad", canary: "accent", behind: "warn", silent: "", upToDate: "good" };
  type State = keyof typeof TONES;
  const STATES = Object.keys(TONES) as State[];

  function stateOf({ Time, Error, Canary, Release = 0 }: Report): State {
    if (!Time) return "silent";
    if (Error) return "rejects";
    if (Canary) return "canary";
    return Release === status.Release ? "upToDate" : "behind";
  }

  const rows = $derived(
    status.Instances.map((report) => ({ ...report, id: `${report.Node}/${report.Instance}`, state: stateOf(report) })).sort(
      (a, b) => STATES.indexOf(a.state) - STATES.indexOf(b.state),
    ),
  );
  const shown = $derived.by(() => {
    const fits = textFilter();
    return rows.filter((row) => fits(searchable([row.id, `#${row.Release}`, t(row.state), row.Error, ...(row.Profiles ?? [])])));
  });
</script>

{#if rows.length}
  <div class="row">
    {#each grouped(rows, (row) => row.state) as [state, same] (state)}<span class={["pill", TONES[state as State]]}>{same.length} {t(state as State)}</span>{/each}
    <TextFilter label={t("searchInstances")} />
  </div>
  {#if shown.length}
    <div class="card">
      <LongList items={shown} id={(row) => row.id} label={t("instances")} rowPx={56} isOpen={(row) => Boolean(row.Error)}>
        {#snippet row(row)}
          <div class="line">
            <a class="what" href={router.to("services", row.Service, { instance: row.id, open: row.id })}><strong class="cut">{row.Instance}</strong><span class="cut faint small">{[row.Node, row.Profiles?.join(", "), (row.State === "fetched" || row.State === "applied") && t(row.State)].filter(Boolean).join(" · ")}</span></a>
            <span class="wide">{#if worst([row.Health]) !== "none"}<HealthBadge health={worst([row.Health])} />{/if}</span>
            <span>{#if row.Release}<a href={releaseAddress(app, row.Release)}>#{row.Release}</a>{/if}</span>
            <span><span class={["pill", TONES[row.state]]}>{t(row.state)}</span></span>
            <span class="wide faint">{#if row.Time}<Ago at={new Date(row.Time)} />{/if}</span>
            <!-- That page shows the current release, which a canary does not run. -->
            <span class="wide">{#if !row.Canary}<a href={router.to("applications", app, { instance: row.Instance, profile: row.Profiles?.join(",") ?? "" })}>{t("configuration")}</a>{/if}</span>
          </div>
        {/snippet}
        {#snippet inside(row)}<pre>{row.Error}</pre>{/snippet}
      </LongList>
    </div>
  {:else}
    <Notice title={t("nothing")} />
  {/if}
  {#if rows.some((row) => row.state === "silent")}<p class="faint small">{t("silentAbout")} <code>PUT /v1/appconfig/{app}/running</code></p>{/if}
{:else}
  <Notice icon="services" title={t("noInstances")}>{t("noInstancesAbout", { app })}</Notice>
{/if}

<style>
  .line { display: grid; grid-template-columns: minmax(0, 1fr) 7.5rem 3.5rem 9rem 8rem 6.5rem; gap: 1rem; align-items: center; width: 100%; padding: 0 1rem; }
  .what { display: grid; color: var(--text); }
  pre { padding: 0.5rem 1rem; color: var(--bad); background: var(--bad-bg); }
  @media (max-width: 64rem) {
    .line { grid-template-columns: minmax(0, 1fr) 2.5rem 8rem; gap: 0.6rem; padding: 0 0.75rem; }
    .wide { display: none; }
  }
</style>
