<script lang="ts">
  import { SvelteMap } from "svelte/reactivity";
  import { searchable, textFilter } from "../../lib/filter";
  import { grouped } from "../../lib/groups";
  import { worst } from "../../lib/health";
  import { router } from "../../lib/router.svelte";
  import Ago from "../../parts/Ago.svelte";
  import HealthBadge from "../../parts/HealthBadge.svelte";
  import LongList from "../../parts/LongList.svelte";
  import Notice from "../../parts/Notice.svelte";
  import TextFilter from "../../parts/TextFilter.svelte";
  import { profileOf, profileQuery, stateOf, TONES, type State } from "./fleet";
  import { releaseAddress, settingsOf, type Report, type Status } from "./releases";
  import { t } from "./words";

  /** Which instance runs which release. */
  const { app, status }: { app: string; status: Status } = $props();

  const STATES = Object.keys(TONES) as State[];

  const queryOf = (report: Report) => profileQuery(profileOf(report));
  const variantOf = (report: Report) => JSON.stringify([report.Release, queryOf(report)]);

  /** The digest of each served configuration that an instance claims to run; null if unknown. Each is loaded once. */
  const digests = new SvelteMap<string, string | null>();
  $effect(() => {
    for (const report of status.Instances) {
      const variant = variantOf(report);
      if (!report.Digest || report.Canary || report.Release !== status.Release || digests.has(variant)) continue;
      digests.set(variant, null);
      settingsOf(app, queryOf(report)).then(({ digest }) => digests.set(variant, digest), () => {});
    }
  });

  const rows = $derived(
    status.Instances.map((report) => ({ ...report, id: `${report.Node}/${report.Instance}`, state: stateOf(report, status, digests.get(variantOf(report))) })).sort(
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
            <span class="runs">
              {#if row.Release}<a href={releaseAddress(app, row.Release)}>#{row.Release}</a>{:else}<span class="faint" title={t("silent")}>?</span>{/if}
              <span class={["pill", TONES[row.state]]}>{t(row.state)}</span>
            </span>
            <span class="wide faint">{#if row.Time}<Ago at={new Date(row.Time)} />{/if}</span>
            <span>{#if row.Release}<a href={router.to("applications", app, { instance: row.Instance, node: row.Node })}>{t("itsValues")}</a>{/if}</span>
          </div>
        {/snippet}
        {#snippet inside(row)}<pre>{row.Rejected ? t("rejectedRelease", { number: String(row.Rejected), error: row.Error ?? "" }) : row.Error}</pre>{/snippet}
      </LongList>
    </div>
  {:else}
    <Notice title={t("nothing")} />
  {/if}
  {#if rows.some((row) => !row.Time)}<p class="faint small">{t("silentAbout")} <code>PUT /v1/appconfig/{app}/running</code></p>{/if}
{:else}
  <Notice icon="services" title={t("noInstances")}>{t("noInstancesAbout", { app })}</Notice>
{/if}

<style>
  .line { display: grid; grid-template-columns: minmax(0, 1fr) 7.5rem 12rem 8rem 3.5rem; gap: 1rem; align-items: center; width: 100%; padding: 0 1rem; }
  .what { display: grid; color: var(--text); }
  .runs { display: flex; gap: 0.6rem; align-items: baseline; }
  pre { padding: 0.5rem 1rem; color: var(--bad); background: var(--bad-bg); }
  @media (max-width: 64rem) {
    .line { grid-template-columns: minmax(0, 1fr) auto 3rem; gap: 0.6rem; padding: 0 0.75rem; }
    .wide { display: none; }
  }
</style>
