<script lang="ts">
  import { untrack } from "svelte";
  import { guard } from "../../lib/access/guard";
  import { agent } from "../../lib/agent.svelte";
  import { get, getIfSupported, path, type Answer } from "../../lib/api";
  import { Latest } from "../../lib/connection.svelte";
  import { pulse } from "../../lib/pulse.svelte";
  import { Reloaded } from "../../lib/reloaded.svelte";
  import { router } from "../../lib/router.svelte";
  import type { Api } from "../../lib/schema";
  import Denied from "../../parts/access/Denied.svelte";
  import Ago from "../../parts/Ago.svelte";
  import Favourite from "../../parts/Favourite.svelte";
  import Icon from "../../parts/Icon.svelte";
  import Notice from "../../parts/Notice.svelte";
  import Comparison from "./Comparison.svelte";
  import Configuration from "./Configuration.svelte";
  import DirectoryErrors from "./DirectoryErrors.svelte";
  import Healthy from "./Healthy.svelte";
  import Instances from "./Instances.svelte";
  import Outcome from "./Outcome.svelte";
  import { isFailure, outcomesOf } from "./outcomes";
  import Overrides from "./Overrides.svelte";
  import PlanDialog from "./PlanDialog.svelte";
  import ReleaseDialog from "./ReleaseDialog.svelte";
  import { applications, isUnfinished, overridesOf, releaseAddress, releasesOf, rollbackDenial, type Proposal, type Status } from "./releases";
  import Releases from "./Releases.svelte";
  import Rollout from "./Rollout.svelte";
  import Tabs from "./Tabs.svelte";
  import { getUnfinished } from "./unfinished.svelte";
  import UnservedCommits from "./UnservedCommits.svelte";
  import Waiting from "./Waiting.svelte";
  import { t } from "./words";

  /** One application. The component is created again for each. */
  const props: { name: string } = $props();
  const name = untrack(() => props.name);

  const PAUSE_MS = 500;
  const TABS = ["configuration", "comparison", "overrides", "releases", "instances"] as const;
  const tab = $derived(TABS.find((each) => each === router.place.query.get("tab")) ?? TABS[0]);
  const opened = $derived(router.place.query.get("release"));

  // Releases and the reports of instances have no topic in the stream. The other reads follow the status.
  const status = new Latest<Answer<Status>>((signal, last) => get(path("/v1/release/status", name), { index: last?.index }, { signal }), PAUSE_MS);
  const found = new Reloaded(() => applications({ app: name }));
  const releases = new Reloaded(() => releasesOf(name));
  const unfinished = getUnfinished();

  const app = $derived(found.value?.[0]);
  const heldBy = $derived(app?.PausedBy || app?.GuardedBy);
  const served = $derived(status.value?.value.Release ?? app?.Release ?? 0);
  const reports = $derived(status.value?.value.Instances ?? []);
  const countOf = (health: string) => reports.filter((each) => each.Health === health).length;
  const healthy = $derived(countOf("passing") + countOf("warning"));
  const version = $derived.by(() => {
    const { Rollout, Behind } = status.value?.value ?? {};
    return [served, Rollout?.Release, Rollout?.State, Behind].join();
  });

  const last = new Reloaded(() => getIfSupported<Api["RolloutObject"]>(path("/v1/release/rollout", name)));
  const rollout = $derived(status.value?.value.Rollout ?? (last.value && isUnfinished(last.value.State) ? last.value : undefined));
  const isRunning = $derived(rollout?.State === "running");
  const outcomes = new Reloaded(async () => ({ value: await outcomesOf(name, releases.value ?? []) }));
  const overrides = new Reloaded(async () => (tab === "overrides" ? overridesOf(name) : { value: undefined }));

  function reload(): void {
    for (const each of [found, releases, last, unfinished]) untrack(each.reload);
  }
  $effect(() => (void version, reload()));
  $effect(() => (void status.value, untrack(last.reload), untrack(releases.reload)));
  $effect(() => (void releases.value, untrack(outcomes.reload)));
  // An approver need not have the right to read the status.
  $effect(() => void (status.value || (void pulse.beats, reload())));
  $effect(() => (void [version, tab], untrack(overrides.reload)));

  let proposal = $state.raw<Proposal>();
  const propose = (wanted: Proposal) => (proposal = wanted);
  /** Counts the releases of this page, so that each closes the open rows of the table. */
  let released = $state(0);

  function closePlan(isReleased: boolean): void {
    proposal = undefined;
    if (!isReleased) return;
    released += 1;
    reload();
    scrollTo(0, 0);
  }
</script>

<div class="head">
  <h1>{name}</h1>
  <Favourite address={router.to("applications", name)} title={name} />
  {#if reports.length}<a href={router.to("applications", name, { tab: "instances" })}><Healthy {healthy} warning={countOf("warning")} total={reports.length} /></a>{/if}
  <span class="row push">
    {#if reports.some((each) => each.Service === name)}<a class="button bare" href={router.to("services", name)}><Icon name="services" size={16} />{t("service")}</a>{/if}
    {#if !isRunning && releases.value?.some((each) => each.Number < served)}
      <button class="button" {@attach guard(rollbackDenial(name))} onclick={() => propose({ app: name, title: t("rollBack"), body: { Rollback: { Application: name } }, undoes: served })}>
        <Icon name="history" size={16} />{t("rollBack")}
      </button>
    {/if}
  </span>
</div>
<div class="stack">
  <Denied />
  {#if agent.hasReleaseDirectory}<DirectoryErrors {version} app={name} />{/if}
  {#if app?.Release}
    <p class="row current">
      <a href={releaseAddress(name, app.Release)}><strong>{t("numbered", { number: String(app.Release) })}</strong></a>
      <span>{app.Message}</span>
      {#if app.Time}<span class="faint"><Ago at={new Date(app.Time)} /></span>{/if}
      <span class="faint">{t("repository", { name: app.Repository })}</span>
      {#if app.Overrides}<a class="pill warn" href={router.to("applications", name, { tab: "overrides" })}>{t("drift", { n: app.Overrides })}</a>{/if}
    </p>
    {#if !app.Known}<p class="faint">{t("readsHead")}</p>{/if}
    {#if app.Behind || heldBy}
      {const action = $derived(t(heldBy ? "resumeHeld" : "resumeFiles"))}
      <Notice kind="warn" title={t(heldBy ? "filesHeldTitle" : "behindTitle", { name })}>
        <p>{#if heldBy}{t("filesHeldAbout", { cause: heldBy })}{:else}{t("behindAbout")} <code>registry release plan DIR</code>{/if}</p>
        <button class="button" {@attach guard(rollbackDenial(name))} onclick={() => propose({ app: name, title: action, body: { Resume: name } })}>{action}</button>
      </Notice>
    {/if}
    <UnservedCommits {app} {version} />
    {#if app.Unclaimed}<Notice kind="warn" title={t("unclaimedTitle", { name })}>{t("unclaimedAbout")}</Notice>{/if}
  {/if}
  {#if rollout}{#key rollout.Release}<Rollout {rollout} {propose} />{/key}{/if}
  <Waiting app={name} releases={releases.value ?? []} shown={rollout?.Release} {propose} />
  {#each outcomes.value ?? [] as outcome, at (outcome.Release)}
    {#if !isRunning || isFailure(outcome.State)}<Outcome rollout={outcome} label={t(at ? "lastFailure" : "lastRelease")} {healthy} total={reports.length} />{/if}
  {/each}
  <Tabs tabs={[...TABS]} current={tab} />
  {#if tab === "releases"}
    <Releases app={name} {releases} {served} {propose} />
  {:else if tab === "instances"}
    {#if status.value}<Instances app={name} status={status.value.value} />{/if}
  {:else if tab === "overrides"}
    {#if overrides.problem}<Notice kind="bad" title={t("failed")}>{overrides.problem}</Notice>{/if}
    {#if overrides.value}<Overrides app={name} overrides={overrides.value} {propose} />{/if}
  {:else if app && tab === "comparison"}
    <Comparison {app} {reports} {version} />
  {:else if app}
    <!-- The status tells which profile to show. It needs the right to read the defaults. A first release may still wait. -->
    {#if (status.value || !app.HasDefault) && (served || !app.Rollout)}{#key released}<Configuration {app} status={status.value?.value} {version} {propose} />{/key}{/if}
  {:else if found.value}
    <Notice icon="applications" title={t("unknown", { name })}>{t("unknownAbout")}</Notice>
  {:else if found.problem}
    <Notice kind="bad" title={t("failed")}>{found.problem}</Notice>
  {/if}
</div>
{#if opened}{#key opened}<ReleaseDialog app={name} number={opened} news={releases.value} onApproved={reload} />{/key}{/if}
{#if proposal}
  {#key proposal}
    <PlanDialog {proposal} {propose} undoable={isRunning ? rollout!.Release : served} newest={Math.max(served, releases.value?.[0]?.Number ?? 0)} close={closePlan} />
  {/key}
{/if}

<style>
  .current { margin-top: -0.6rem; gap: 0.1rem 0.75rem; overflow-wrap: anywhere; }
</style>
