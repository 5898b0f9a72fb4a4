<script lang="ts">
  import { untrack } from "svelte";
  import { guard, writeDenial } from "../../../lib/access/guard";
  import { router } from "../../../lib/router.svelte";
  import { attempt, say } from "../../../lib/toasts.svelte";
  import { formatOf } from "../../../lib/value";
  import Code from "../../../parts/code/Code.svelte";
  import Confirm from "../../../parts/Confirm.svelte";
  import Notice from "../../../parts/Notice.svelte";
  import Patch from "../Patch.svelte";
  import type { Plan } from "../releases";
  import { Draft } from "./draft.svelte";
  import FileChange from "./FileChange.svelte";
  import { defaultEncoding, differing, explained, fileFor, lineOf, storedFiles, type Stored } from "./files";
  import Submit from "./Submit.svelte";
  import { t } from "./words";

  /** Edits the files. Only the servers judge them, by a plan after each pause in typing. */
  const { app, profile, stored, version, aborted }: { app: string; profile: string; stored: Stored; version: string; aborted: number } = $props();

  const PAUSE_MS = 500;

  const draft = untrack(() => new Draft(app));
  const names = $derived([...new Set([...stored.files.keys(), ...draft.edits.keys()])].sort());
  // Chosen once: the most used profile can change while the user types.
  const first = untrack(() => fileFor(names, app, profile));
  const name = $derived(names.find((each) => each === router.place.query.get("file")) ?? names.find((each) => each === first) ?? names[0] ?? "");
  const file = $derived(stored.files.get(name));
  const edit = $derived(draft.edits.get(name));
  const text = $derived((edit ?? file)?.text ?? null);
  const conflicts = $derived([...draft.edits].filter(([each, { before }]) => before !== (stored.files.get(each)?.digest ?? "")).map(([each]) => each));
  const denial = $derived(writeDenial("key", `config/${app}/`, "some"));

  let plan = $state.raw<Plan>();
  let errors = $state.raw<string[]>([]);
  let isChecked = $state(false);
  let attempts = $state(0);
  let isSubmitting = $state(false);
  let isDiscarding = $state(false);
  let added = $state("");

  const mistake = $derived(isChecked ? errors.map((each) => lineOf(each, name, file?.text ?? "", text ?? "")).find(Boolean) : 0);

  $effect(() => {
    void [version, attempts, [...draft.edits.values()], { ...draft.options }];
    isChecked = false;
    if (!draft.edits.size) return void ([plan, errors] = [undefined, []]);
    let isLatest = true;
    const timer = setTimeout(async () => {
      const found = await draft.send<Plan>("plan").catch((problem: Error) => problem);
      if (!isLatest) return;
      [plan, errors] = found instanceof Error ? [undefined, [found.message]] : [found, found.Errors];
      isChecked = true;
    }, PAUSE_MS);
    return () => {
      isLatest = false;
      clearTimeout(timer);
    };
  });

  function change(path: string, text: string | null, before = draft.edits.get(path)?.before): void {
    const served = stored.files.get(path);
    const isSame = text === null ? !served : text === served?.text;
    draft.set(path, isSame ? undefined : { before: before ?? served?.digest ?? "", text, encoding: served?.encoding ?? defaultEncoding(path, stored.isLatin) });
  }

  function add(event: SubmitEvent): void {
    event.preventDefault();
    if (!names.includes(added)) change(added, "");
    router.filter("file", added);
    added = "";
  }

  async function resume(): Promise<void> {
    const former = await storedFiles(app, aborted);
    const paths = differing(stored, former).filter((each) => former.files.get(each)?.text !== null);
    for (const each of paths) change(each, former.files.get(each)?.text ?? null);
    if (paths[0]) router.filter("file", paths[0]);
    else say(t("noText"));
  }
</script>

{#if stored.edited.length}
  <Notice kind="warn" title={t("drift", { names: stored.edited.join(", ") })}>
    <p>{t("driftAbout")}</p>
    <Patch {app} />
  </Notice>
{/if}
<div class="row">
  <span class="faint" role="status">{denial || (draft.edits.size ? `${t("draft", { n: draft.edits.size })} ${!isChecked ? t("checking") : errors.length ? "" : t("valid")}` : t("about"))}</span>
  <span class="row push">
    {#if draft.edits.size}<button class="button bare" onclick={() => (isDiscarding = true)}>{t("discard")}</button>
    {:else if aborted && !denial}<button class="button" onclick={() => attempt(resume)}>{t("resume", { number: String(aborted) })}</button>{/if}
    <button class="button main" disabled={!draft.edits.size || conflicts.length > 0} {@attach guard(denial)} onclick={() => ([isSubmitting, attempts] = [true, attempts + 1])}>{t("submit")}</button>
  </span>
</div>
<div class="panes">
  <div class="card">
    <ul aria-label={t("files")}>
      {#each names as each (each)}
        {@const own = draft.edits.get(each)}
        <li>
          <button class="row" aria-current={each === name} onclick={() => router.filter("file", each)}>
            <span class="mono">{each}</span>
            {#if conflicts.includes(each)}<span class="pill bad push">{t("conflict")}</span>
            {:else if own}<span class="pill warn push">{t(own.text === null ? "deleted" : own.before ? "changed" : "added")}</span>{/if}
          </button>
        </li>
      {/each}
    </ul>
    <form onsubmit={add}>
      <input bind:value={added} required maxlength="255" spellcheck="false" autocapitalize="off" aria-label={t("path")} placeholder={t("path")} />
      <button class="button" {@attach guard(denial)}>{t("add")}</button>
    </form>
  </div>
  <div class="stack">
    {#if conflicts.includes(name)}
      <Notice kind="warn" title={t("moved")}>
        <p>{t("movedAbout")}</p>
        <button class="button" onclick={() => change(name, text, file?.digest ?? "")}>{t("mine")}</button>
        <button class="button" onclick={() => draft.set(name)}>{t("theirs")}</button>
      </Notice>
      {#key name}<FileChange {name} before={file?.text} after={text ?? ""} onEdit={(edited) => change(name, edited)} />{/key}
    {:else if name}
      <section class="card">
        <header>
          <h2 class="mono">{name}</h2>
          {#if text !== null && file?.encoding === "ISO-8859-1"}<span class="faint">{file.encoding}</span>{/if}
          <span class="row push">
            {#if edit && file}<button class="button bare" onclick={() => draft.set(name)}>{t("revert")}</button>{/if}
            {#if edit?.text !== null}<button class="button bare" {@attach guard(denial)} onclick={() => change(name, null)}>{t("delete")}</button>{/if}
          </span>
        </header>
        {#if text === null}<p class="inside faint">{t(edit ? "deletedAbout" : "binary")}</p>
        {:else}{#key `${name} ${file?.digest} ${denial}`}<Code {text} {mistake} format={formatOf(name, "")} label={name} takesFocus={false} onEdit={denial ? undefined : (edited) => change(name, edited)} />{/key}{/if}
      </section>
      {#if errors.length && !isSubmitting}<div class="errors"><Notice kind="bad" title={t("invalid")}>{#each errors as error}<p>{explained(error)}</p>{/each}</Notice></div>{/if}
    {/if}
  </div>
</div>
{#if isSubmitting}<Submit {draft} {profile} {stored} {plan} {errors} {isChecked} planAgain={() => (attempts += 1)} close={() => (isSubmitting = false)} />{/if}
<Confirm bind:open={isDiscarding} title={t("discard")} action={t("discard")} danger done={t("discarded")} run={async () => draft.clear()}>{t("draft", { n: draft.edits.size })}</Confirm>

<style>
  .panes { display: grid; grid-template-columns: 18rem minmax(0, 1fr); gap: 1rem; align-items: start; }
  ul { max-height: 50vh; padding: 0.35rem; overflow-y: auto; }
  li button { width: 100%; min-height: 2.25rem; padding: 0.3rem 0.6rem; border: 0; border-radius: 7px; background: none; text-align: left; cursor: pointer; }
  li button:hover { background: var(--hover); }
  li button[aria-current="true"] { color: var(--accent); background: var(--accent-bg); }
  form { display: flex; gap: 0.4rem; padding: 0.6rem; border-top: 1px solid var(--line); }
  input { flex: 1; min-width: 0; }
  .errors { position: sticky; bottom: 0.5rem; }
  @media (max-width: 60rem) {
    .panes { grid-template-columns: minmax(0, 1fr); }
    .errors { position: static; }
  }
</style>
