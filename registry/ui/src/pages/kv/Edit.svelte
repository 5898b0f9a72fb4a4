<script lang="ts">
  import { onDestroy, untrack } from "svelte";
  import { explainDenial, guard, writeDenial } from "../../lib/access/guard";
  import { offer } from "../../lib/actions.svelte";
  import { reformatted } from "../../lib/json";
  import { router } from "../../lib/router.svelte";
  import { words } from "../../lib/words";
  import Icon from "../../parts/Icon.svelte";
  import Notice from "../../parts/Notice.svelte";
  import Code from "../../parts/code/Code.svelte";
  import type { LineProblem } from "../../parts/code/mistakes";
  import { KeyDraft } from "./drafts";
  import { lastPart } from "./names";
  import Path from "./Path.svelte";
  import { placeOf } from "./places";
  import Released from "./Released.svelte";
  import Review from "./Review.svelte";
  import type { Entry } from "./store";
  import { bytesOf, FORMATS, formatOf, textOf, type Format } from "../../lib/value";

  /** Edits a text value. Unsaved changes are kept as a draft. */
  const { name, entry }: { name: string; entry: Entry | null } = $props();

  const own = words(
    {
      new: "New key",
      value: "Value",
      format: "Format",
      plain: "Plain text",
      flags: "Flags",
      tidy: "Reformat",
      review: "Review and save",
      back: "Stop editing",
      discard: "Discard changes",
      changed: "Somebody else has saved this key since you started editing",
      changedAbout: "Your text is kept. Before you save you see both versions side by side.",
      gone: "Somebody has deleted this key since you started editing",
      full: "The browser has no room for the draft: save before you leave this page.",
      line: "Line {line}: {message}",
      keys: "Ctrl S reviews the change. Escape, then Tab leaves the editor.",
    },
    {
      new: "新建键",
      value: "值",
      format: "格式",
      plain: "纯文本",
      flags: "标志",
      tidy: "整理格式",
      review: "检查并保存",
      back: "停止编辑",
      discard: "放弃更改",
      changed: "在您开始编辑后，其他人保存了该键",
      changedAbout: "您的文本已保留。保存前会并排显示两个版本。",
      gone: "在您开始编辑后，该键已被删除",
      full: "浏览器没有空间保存草稿，请在离开此页面前保存。",
      line: "第 {line} 行：{message}",
      keys: "Ctrl S 检查更改。按 Escape 再按 Tab 离开编辑器。",
    },
  );

  const DRAFT_PAUSE_MS = 300;

  const present = untrack(() => entry);
  const savedText = textOf(bytesOf(present?.Value ?? null)) ?? "";
  const presentFlags = String(present?.Flags ?? 0);
  const place = untrack(() => new KeyDraft(name));
  const draft = place.read();
  const base = draft?.base ?? present?.ModifyIndex ?? 0;

  let text = $state(draft?.text ?? savedText);
  let flags = $state(draft?.flags ?? presentFlags);
  let format = $state<Format>(untrack(() => formatOf(name, text)));
  let problem = $state.raw<LineProblem>(null);
  let isReviewed = $state(false);
  let isFull = $state(false);
  let isDone = false;
  let code = $state<Code>();

  /** Flags that the user has not changed follow the stored key. */
  const ownFlags = (): string | undefined => (flags === presentFlags ? undefined : flags);
  const differs = (): boolean => text !== savedText || flags !== presentFlags;
  const isChanged = $derived(differs());
  const isBehind = $derived((entry?.ModifyIndex ?? 0) !== base);

  function keep(): void {
    if (isDone) return;
    // This also runs during unmounting, when derived values are no longer updated.
    if (differs()) isFull = !place.keep({ text, flags: ownFlags(), base, time: Date.now() });
    else place.drop();
  }

  $effect(() => {
    void [text, flags];
    const timer = setTimeout(keep, DRAFT_PAUSE_MS);
    return () => clearTimeout(timer);
  });
  onDestroy(keep);

  function leave(): void {
    router.go(placeOf(name), { replace: true });
  }

  function finish(): void {
    isDone = true;
    place.drop();
    leave();
  }

  async function tidy(): Promise<void> {
    text = await reformatted(text);
  }

  const denial = $derived(writeDenial("key", name));
  const isReady = $derived(isChanged || !entry);

  function onkeydown(event: KeyboardEvent): void {
    if (event.key.toLowerCase() !== "s" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    if (denial) explainDenial(denial);
    else isReviewed ||= isReady;
  }

  function onbeforeunload(event: BeforeUnloadEvent): void {
    keep();
    if (isChanged && !isDone) event.preventDefault();
  }

  offer(() => [
    { title: own("review"), icon: "check", run: () => (isReviewed = true), denial },
    { title: own("discard"), icon: "trash", run: finish },
  ]);
</script>

<svelte:window {onkeydown} {onbeforeunload} />
<div class="top">
  <Path {name} />
  <div class="row">
    <h1>{lastPart(name)}</h1>
    {#if !present}<span class="faint">{own("new")}</span>{/if}
  </div>
</div>
<Released {name} />
{#if isBehind}
  <Notice kind="warn" title={own(entry ? "changed" : "gone")}>{own("changedAbout")}</Notice>
{/if}
{#if denial}<Notice kind="warn" icon="shield" title={denial} />{/if}
{#if isFull}<Notice kind="warn" title={own("full")} />{/if}
<section class="card">
  <header>
    <select aria-label={own("format")} bind:value={format}>
      {#each FORMATS as each (each)}<option value={each}>{each === "plain" ? own("plain") : each.toUpperCase()}</option>{/each}
    </select>
    {#if format === "json"}<button class="button" disabled={!!problem || !text.trim()} onclick={tidy}>{own("tidy")}</button>{/if}
    <label class="faint">{own("flags")} <input inputmode="numeric" pattern="\d+" bind:value={flags} /></label>
    <span class="row push">
      {#if isChanged}<button class="button bare" onclick={finish}>{own("discard")}</button>
      {:else}<button class="button bare" onclick={leave}>{own("back")}</button>{/if}
      <button class="button main" disabled={!denial && (!isReady || !/^\d+$/.test(flags))} {@attach guard(denial)} onclick={() => (isReviewed = true)}>{own("review")}</button>
    </span>
  </header>
  <Code bind:this={code} {text} {format} label={own("value")} onEdit={(edited) => (text = edited)} onProblem={(found) => (problem = found)} />
  <footer class="small">
    {#if problem}
      <button class="problem" onclick={() => problem && code?.goTo(problem.from)}><Icon name="warning" size={16} />{own("line", { line: problem.line, message: problem.message })}</button>
    {:else}<span class="faint">{own("keys")}</span>{/if}
  </footer>
</section>

{#if isReviewed}
  <Review {name} {entry} {base} flags={ownFlags()} {format} {problem} bind:text close={() => (isReviewed = false)} {finish} />
{/if}

<style>
  .top { display: grid; gap: 0.35rem; }
  section { min-width: 0; }
  header { position: sticky; top: 3.4rem; z-index: 5; background: var(--card); border-radius: var(--radius) var(--radius) 0 0; }
  [inputmode] { width: 5.5rem; }
  footer { border-top: 1px solid var(--line); padding: 0.5rem 1rem; }
  .problem { display: flex; gap: 0.4rem; align-items: center; padding: 0; border: 0; background: none; color: var(--bad); text-align: left; cursor: pointer; }
  .problem:hover { text-decoration: underline; }
</style>
