<script lang="ts">
  import { untrack } from "svelte";
  import { SvelteSet } from "svelte/reactivity";
  import { ApiError, path, request } from "../../lib/api";
  import { hasDraft } from "../../lib/draft.svelte";
  import { searchable, textFilter } from "../../lib/filter";
  import { problemText } from "../../lib/refusals";
  import { Reloaded } from "../../lib/reloaded.svelte";
  import { router } from "../../lib/router.svelte";
  import Denied from "../../parts/access/Denied.svelte";
  import Copy from "../../parts/Copy.svelte";
  import Icon from "../../parts/Icon.svelte";
  import LongList from "../../parts/LongList.svelte";
  import Notice from "../../parts/Notice.svelte";
  import TextFilter from "../../parts/TextFilter.svelte";
  import { NO_PROFILE, profileName, profileOf, profileQuery, profilesOf } from "./fleet";
  import { exactly, overriddenFor, settingsOf, stampOf, textOf, valueDraft, versionOf, type Application, type Proposal, type Setting, type Status } from "./releases";
  import ValueForm from "./ValueForm.svelte";
  import WholeFiles from "./WholeFiles.svelte";
  import { t } from "./words";

  /** The merged configuration. It loads again when `version` changes. Secrets stay on the servers. */
  const { app, status, version, propose }: { app: Application; status?: Status; version: string; propose: (proposal: Proposal) => void } = $props();

  /** The answer for `asked`: its rows, its text in a format, or why there is no configuration. */
  interface Merged {
    asked: string;
    rows?: ReturnType<typeof rowOf>[];
    text?: string;
    digest?: string | null;
    release?: number;
    refusal?: ApiError;
  }

  const FORMATS = new Map([["yaml", "YAML"], ["json", "JSON"], ["toml", "TOML"], ["env", "Shell"], ["properties", "Java"]]);
  /** A row is one line. */
  const SHOWN_MAX = 300;

  const parameter = (name: string) => router.place.query.get(name) ?? "";
  const instance = $derived(parameter("instance"));
  const report = $derived(status?.Instances.find((each) => each.Release && each.Instance === instance && ["", each.Node].includes(parameter("node"))));
  const profiles = $derived(profilesOf(app, status?.Instances ?? []));
  const profile = $derived(report ? profileOf(report) : parameter("profile") || ([...profiles.keys()][0] ?? NO_PROFILE));
  /** With an instance, the servers choose the release that it gets. */
  const selection = $derived({ ...profileQuery(profile), instance: instance || undefined, node: report?.Node || parameter("node") || undefined });
  const elsewhere = $derived(profiles.get(profile)?.filter((each) => each.Release !== status?.Release).length);
  const format = $derived(FORMATS.has(parameter("format")) ? parameter("format") : "");
  const choice = $derived(JSON.stringify([selection, format]));

  function rowOf([name, setting]: [string, Setting]) {
    const text = setting.Masked ? "" : textOf(setting.Value);
    return { name, ...setting, text, isOverride: overriddenFor(setting) !== undefined, searched: searchable([name, text, setting.Key]) };
  }

  async function load(): Promise<{ value: Merged }> {
    const asked = choice;
    const query = { ...selection, format: format || undefined };
    try {
      if (!format) {
        const { settings, ...version } = await settingsOf(app.Name, query);
        return { value: { asked, ...version, rows: settings.map(rowOf) } };
      }
      const response = await request(path("/v1/appconfig", app.Name), { ...query, masked: true });
      return { value: { asked, ...versionOf(response), text: query.format === "json" ? textOf(await exactly(response), 2) : await response.text() } };
    } catch (problem) {
      if (problem instanceof ApiError && [400, 403, 404, 422].includes(problem.status)) return { value: { asked, refusal: problem } };
      throw problem;
    }
  }

  const merged = new Reloaded(load);
  $effect(() => {
    void [version, choice, report?.Canary, report?.Release];
    merged.reload();
  });

  // The values of one profile must never appear under the name of another.
  const { rows, text, digest, release, refusal } = $derived<Partial<Merged>>(merged.value?.asked === choice ? merged.value : {});
  const shown = $derived.by(() => {
    const fits = textFilter();
    return rows?.filter((row) => fits(row.searched));
  });
  const open = new SvelteSet<string>();
  const named = $derived(profile === NO_PROFILE ? [] : profile.split(","));
  let isAdding = $state(false);

  // A form with a draft is open when its table appears.
  const hasRows = $derived(rows !== undefined);
  $effect(() => {
    void [hasRows, profile];
    untrack(() => {
      for (const { name } of rows ?? []) if (hasDraft(valueDraft(app.Name, named, name))) open.add(name);
      isAdding ||= hasDraft(valueDraft(app.Name, named));
    });
  });
</script>

<div class="row controls">
  <label>{t("profile")}
    <select value={profile} disabled={Boolean(report)} onchange={(event) => router.filter("profile", event.currentTarget.value)}>
      {#each new Set([...profiles.keys(), profile]) as each (each)}
        {const n = $derived(profiles.get(each)?.length)}
        <option value={each}>{n ? t("usedBy", { profile: profileName(each), n }) : profileName(each)}</option>
      {/each}
    </select>
  </label>
  <label>{t("format")}
    <select value={format} onchange={(event) => router.filter("format", event.currentTarget.value)}>
      <option value="">{t("withOrigins")}</option>
      {#each FORMATS as [id, name] (id)}<option value={id}>{name}</option>{/each}
    </select>
  </label>
  {#if instance}
    <button class="button" title={t("anyInstance")} onclick={() => router.filter("instance", "")}><span class="cut">{t("instance")} {instance}</span><Icon name="close" size={14} /></button>
  {/if}
  {#if rows}<span class="faint">{t("names", { n: rows.length })}</span>{/if}
  {#if !format}
    <button class="button" aria-expanded={isAdding} onclick={() => (isAdding = !isAdding)}>{t("addValue")}</button>
    <TextFilter label={t("searchNames")} />
  {/if}
</div>
{#if isAdding}<div class="card">{#key profile}<ValueForm app={app.Name} profiles={named} {propose} />{/key}</div>{/if}
{#if report && release && release !== report.Release}
  <Notice kind="warn" title={t("getsValues", { instance, number: String(release), reported: String(report.Release) })} />
{:else if report?.Digest && digest && report.Digest !== digest}
  <Notice kind="warn" title={t("otherValues", { instance, number: String(report.Release) })} />
{:else if report}
  <p>{t(report.Health === "critical" ? "ranValues" : report.State === "fetched" ? "fetchedValues" : "runsValues", { instance, number: String(report.Release) })}</p>
{:else if instance}
  <Notice kind="warn" title={t("unknownValues", { instance })} />
{:else if elsewhere}
  <p class="row">{t("elsewhere", { n: elsewhere, number: String(status?.Release) })} <a href={router.to("applications", app.Name, { tab: "instances" })}>{t("seeWhich")}</a></p>
{/if}
{#if merged.problem}<Notice kind="bad" title={t("failed")}>{merged.problem}</Notice>{/if}
{#if refusal?.status === 403}
  <Denied reason="{problemText(refusal)}. {t('deniedAbout')}" />
{:else if refusal}
  <Notice kind={refusal.status === 422 ? "bad" : "warn"} title={t(refusal.status === 422 ? "broken" : "missing")}>
    <p>{problemText(refusal)}</p>
    {#if refusal.status === 422 && !format}<p>{t("brokenAbout")}</p>{/if}
  </Notice>
{:else if text !== undefined}
  <div class="card whole"><pre>{text}</pre><Copy {text} /></div>
{:else if shown?.length}
  <div class="card">
    <div class="line titles" aria-hidden="true"><span>{t("name")}</span><span class="wide">{t("value")}</span><span>{t("origin")}</span></div>
    <LongList items={shown} id={(row) => row.name} label={t("configuration")} isOpen={(row) => open.has(row.name)}>
      {#snippet row(row)}
        <div class="line">
          <button class="setting mono" aria-expanded={open.has(row.name)} onclick={() => open.delete(row.name) || open.add(row.name)}>
            <strong class="cut" title={row.name}>{row.name}</strong>
            <span class="value">
              {#if row.Masked}<Icon name="sessions" size={14} /><span class="faint">{t("secret")}</span>{:else}<span class="cut">{row.text.slice(0, SHOWN_MAX)}</span>{/if}
              <span class="pencil" title={t("edit")}><Icon name="edit" size={14} /></span>
            </span>
          </button>
          <span class="origin" title={row.Key}><span class={["cut", row.isOverride ? "pill warn" : "small"]}>{row.Key}</span></span>
        </div>
      {/snippet}
      {#snippet inside(row)}
        {#key stampOf(row)}<ValueForm app={app.Name} profiles={named} setting={row} {propose} />{/key}
      {/snippet}
    </LongList>
  </div>
{:else if rows}
  <Notice title={t(rows.length ? "nothing" : "empty")} />
{/if}
{#if rows}{#key choice}<WholeFiles app={app.Name} {selection} {release} />{/key}{/if}

<style>
  .controls { gap: 0.5rem 1.2rem; }
  .controls .button { max-width: 100%; }
  select { margin-left: 0.3rem; max-width: 14rem; }
  .line { display: grid; grid-template-columns: minmax(0, 1fr) minmax(0, 1.4fr) minmax(0, 1fr); gap: 1rem; align-items: center; width: 100%; height: 100%; padding: 0 1rem; }
  .setting { grid-column: span 2; display: grid; grid-template-columns: subgrid; align-content: center; height: 100%; padding: 0; border: 0; background: none; font-family: var(--mono); font-size: 0.92em; text-align: left; cursor: pointer; }
  p { overflow-wrap: anywhere; }
  strong { font-weight: 600; }
  .value, .origin { display: flex; align-items: center; gap: 0.5rem; min-width: 0; }
  .pencil { display: grid; flex: none; color: var(--accent); }
  .origin { min-height: 1.75rem; color: var(--faint); }
  .whole { display: grid; grid-template-columns: minmax(0, 1fr) auto; align-items: start; gap: 0.5rem; padding: 0.75rem 1rem; }
  .titles { height: auto; padding-block: 0.5rem; border-bottom: 1px solid var(--line); color: var(--faint); font-size: 0.88em; font-weight: 600; }
  @media (max-width: 52rem) {
    .line { grid-template-columns: minmax(0, 1fr) 8rem; gap: 0.6rem; padding-inline: 0.75rem; }
    .setting { grid-column: auto; line-height: 1.35; }
    .wide { display: none; }
  }
</style>
