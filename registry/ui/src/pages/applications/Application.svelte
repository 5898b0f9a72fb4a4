<script lang="ts">
  import { untrack } from "svelte";
  import { guard } from "../../lib/access/guard";
  import { get, path, type Answer } from "../../lib/api";
  import { Latest } from "../../lib/connection.svelte";
  import { Reloaded } from "../../lib/reloaded.svelte";
  import { router } from "../../lib/router.svelte";
  import { attempt, say } from "../../lib/toasts.svelte";
  import Denied from "../../parts/access/Denied.svelte";
  import Ago from "../../parts/Ago.svelte";
  import Favourite from "../../parts/Favourite.svelte";
  import Icon from "../../parts/Icon.svelte";
  import Notice from "../../parts/Notice.svelte";
  import { nameOf } from "../timeline/entries";
  import Comparison from "./Comparison.svelte";
  import Configuration from "./Configuration.svelte";
  import Files from "./editing/Files.svelte";
  import { missedBy, NO_PROFILE, profilesOf } from "./fleet";
  import Healthy from "./Healthy.svelte";
  import Instances from "./Instances.svelte";
  import Overrides from "./Overrides.svelte";
  import { applications, keptSuspect, rollbackDenial, overridesOf, ownerOf, planRollback, rollBack, releaseAddress, releasesOf, SHARED, isRestorable, type Status, type Target } from "./releases";
  import Releases from "./Releases.svelte";
  import Rollback from "./Rollback.svelte";
  import Rollout from "./Rollout.svelte";
  import Tabs from "./Tabs.svelte";
  import Verdict from "./Verdict.svelte";
  import { t } from "./words";

  /** One application. The component is created again for each. */
  const props: { name: string } = $props();
  const name = untrack(() => props.name);

  const PAUSE_MS = 500;
  const tabs = name === SHARED ? (["configuration", "files", "comparison", "overrides", "releases"] as const) : (["configuration", "files", "comparison", "overrides", "releases", "instances"] as const);
  const tab = $derived(tabs.find((each) => each === router.place.query.get("tab")) ?? tabs[0]);

  const found = new Reloaded(() => applications({ app: name }));
  const releases = new Reloaded(() => releasesOf(name));
  // Releases and the reports of instances have no topic in the stream.
  const status = new Latest<Answer<Status>>((signal, last) => get(path("/v1/release/status", name), { index: last?.index }, { signal }), PAUSE_MS);

  const app = $derived(found.value?.[0]);
  const served = $derived(status.value?.value.Release ?? app?.Release ?? 0);
  const reports = $derived(status.value?.value.Instances ?? []);
  const profile = $derived(router.place.query.get("profile") || (app && [...profilesOf(app, reports).keys()][0]) || "");
  /** A profile without files gets the defaults, although no plan lists it. */
  const filed = $derived(profile.split(",").filter((each) => app?.Profiles.includes(each)).join(",") || NO_PROFILE);
  const countOf = (health: string) => reports.filter((each) => each.Health === health).length;
  const rollout = $derived(status.value?.value.Rollout);
  const version = $derived(`${served} ${rollout?.Release}`);

  $effect(() => {
    void version;
    found.reload();
    releases.reload();
  });

  // Only a token that may read all of the application sees its `Release`, and its overrides.
  const isReadable = $derived(Boolean(app?.Release));
  const overrides = new Reloaded(async () => (untrack(() => isReadable) ? overridesOf(name) : { value: undefined }));
  $effect(() => {
    void version;
    if (isReadable) overrides.reload();
  });
  const drift = $derived(overrides.value?.filter((each) => !each.Secret).length);

  const newest = $derived(releases.value?.[0]);
  const current = $derived(releases.value?.find((each) => each.Number === served));
  /** What undoes the last release that changed a configuration. After a rollback, that would be the bad one again, or undo a good one. */
  const previous = $derived.by((): Target | undefined => {
    const published = releases.value?.filter((each) => each.Number <= served && each.State !== "aborted") ?? [];
    const undone = published.find((each) => each.RollbackOf || !each.Unaffected?.includes(ownerOf(each, name)));
    if (!current || !undone || undone.RollbackOf) return undefined;
    const owner = ownerOf(undone, name);
    const release = published.find((each) => each.Number < undone.Number && each.Changed.includes(owner));
    return release && isRestorable(release) ? { release, app: owner, undone } : undefined;
  });
  let target = $state.raw<Target>();

  /** One click, unless the plan has something that the user should read first. */
  async function undo(wanted: Target): Promise<void> {
    const number = String(wanted.release.Number);
    const [plan, suspect] = await Promise.all([planRollback(wanted), keptSuspect(wanted)]);
    const isPlain = wanted.undone?.Number === newest?.Number && wanted.undone?.Changed.length === 1 && wanted.app !== SHARED;
    const missed = app ? missedBy(plan, app, reports) : [];
    if (!isPlain || suspect || !plan.Changed.length || [plan.Errors, plan.Warnings, plan.Aborts, plan.Unapproved, missed].some((each) => each.length)) {
      target = { ...wanted, suspect, missed: plan.More ? [] : missed };
      return;
    }
    await rollBack(wanted, plan, t("rollBackTo", { number }));
    say(t("rolledBack", { number }));
  }
</script>

<div class="head">
  <h1>{name}</h1>
  <Favourite address={router.to("applications", name)} title={name} />
  {#if reports.length}<a href={router.to("applications", name, { tab: "instances" })}><Healthy healthy={countOf("passing") + countOf("warning")} warning={countOf("warning")} total={reports.length} /></a>{/if}
  <span class="row push">
    {#if reports.some((each) => each.Service === name)}<a class="button bare" href={router.to("services", name)}><Icon name="services" size={16} />{t("service")}</a>{/if}
    {#if isReadable && tab !== "files"}<a class="button" href={router.to("applications", name, { tab: "files", profile })}><Icon name="edit" size={16} />{t("edit")}</a>{/if}
    {#if previous}
      <button class="button" {@attach guard(rollbackDenial([previous.app]))} onclick={(event) => event.detail < 2 && attempt(() => undo(previous))}>
        <Icon name="history" size={16} />{newest?.State === "aborted" && !newest.RollbackOf ? t("rollBackToo", { number: String(served) }) : t("rollBackTo", { number: String(previous.release.Number) })}
      </button>
    {:else if tab !== "releases" && releases.value?.some((each) => each.RollbackOf && isRestorable(each))}
      <a class="button" href={router.to("applications", name, { tab: "releases" })}><Icon name="history" size={16} />{t("rollBackFurther")}</a>
    {/if}
  </span>
</div>
<div class="stack">
  <Denied />
  {#if served}
    <p class="row current">
      <a href={releaseAddress(name, served)}><strong>{t("numbered", { number: String(served) })}</strong></a>
      {#if current}<span>{current.Message}</span><span class="faint">{nameOf(current.Author)}</span><span class="faint"><Ago at={new Date(current.Time)} /></span>{/if}
      {#if drift}<a class="pill warn" href={router.to("applications", name, { tab: "overrides" })}>{t("drift", { n: drift })}</a>{/if}
    </p>
  {/if}
  {#if rollout}
    {#key rollout.Release}<Rollout app={name} {rollout} message={releases.value?.find((each) => each.Number === rollout.Release)?.Message ?? ""} />{/key}
  {:else if newest?.State === "aborted" || newest?.State === "promoted"}
    <Verdict app={name} release={newest} />
  {/if}
  <Tabs tabs={[...tabs]} current={tab} />
  {#if tab === "releases"}
    <Releases app={name} {releases} served={[served]} />
  {:else if tab === "instances"}
    {#if status.value}<Instances app={name} status={status.value.value} overrides={overrides.value} />{:else if found.value && !app?.HasDefault}<Notice icon="services" title={t("noInstances")}>{t("noInstancesAbout", { app: name })}</Notice>{/if}
  {:else if app && tab === "overrides"}
    {#if !isReadable}<Denied reason={t("overridesDenied", { name })} />{:else if overrides.problem}<Notice kind="bad" title={t("failed")}>{overrides.problem}</Notice>{:else if overrides.value}<Overrides app={name} overrides={overrides.value} />{/if}
  {:else if app && tab === "files"}
    {#if releases.value}<Files app={name} profile={filed} releases={releases.value} {version} />{/if}
  {:else if app && tab === "comparison"}
    <Comparison {app} {reports} {version} />
  {:else if app}
    <!-- The status tells which profile to show. It needs the right to read the defaults. -->
    {#if status.value || !app.HasDefault}<Configuration {app} status={status.value?.value} {version} />{/if}
  {:else if found.value}
    <Notice icon="applications" title={t("unknown", { name })}>{t("unknownAbout")}</Notice>
  {:else if found.problem}
    <Notice kind="bad" title={t("failed")}>{found.problem}</Notice>
  {/if}
</div>
{#if target}<Rollback {target} close={() => (target = undefined)} />{/if}

<style>
  .current { margin-top: -0.6rem; gap: 0.1rem 0.75rem; overflow-wrap: anywhere; }
</style>
