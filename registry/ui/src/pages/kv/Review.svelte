<script lang="ts">
  import { untrack } from "svelte";
  import { Draft } from "../../lib/draft.svelte";
  import { say } from "../../lib/toasts.svelte";
  import { words } from "../../lib/words";
  import { Writer } from "../../lib/write.svelte";
  import Dialog from "../../parts/Dialog.svelte";
  import Notice from "../../parts/Notice.svelte";
  import WriteProblem from "../../parts/WriteProblem.svelte";
  import type { LineProblem } from "../../parts/code/mistakes";
  import Difference from "../../parts/code/Difference.svelte";
  import { written } from "./live.svelte";
  import { replacement, seenKey, type Entry } from "./store";
  import { bytesOf, encoded, textOf, type Format } from "../../lib/value";
  import { t } from "./words";

  /**
   * Shows the difference and saves with check-and-set. After a conflict it shows the newer version,
   * and the user decides again.
   */
  let { text = $bindable(), name, entry, base, flags, format, problem, close, finish }: {
    text: string;
    name: string;
    entry: Entry | null;
    base: number;
    /** Without them, the key keeps its flags. */
    flags: string | undefined;
    format: Format;
    problem: LineProblem;
    close: () => void;
    finish: () => void;
  } = $props();

  const own = words(
    {
      title: "Save {name}",
      save: "Save",
      anyway: "Save anyway",
      theirs: "Use the saved version",
      saved: "Saved",
      now: "Currently saved",
      yours: "Your version",
      conflict: "Somebody else has saved this key in the meantime",
      conflictAbout: "Nothing is lost: on the left is what is saved, on the right your text. Copy what you need, then save.",
      gone: "Somebody has deleted this key in the meantime",
      goneAbout: "If you save, it is created again.",
      invalid: "Line {line} is invalid: {message}",
      same: "The text is the same.",
    },
    {
      title: "保存 {name}",
      save: "保存",
      anyway: "仍然保存",
      theirs: "采用已保存的版本",
      saved: "已保存",
      now: "当前已保存",
      yours: "您的版本",
      conflict: "其他人在此期间保存了该键",
      conflictAbout: "内容不会丢失：左侧是已保存的版本，右侧是您的文本。选取所需内容后再保存。",
      gone: "该键在此期间已被删除",
      goneAbout: "保存后将重新创建。",
      invalid: "第 {line} 行有误：{message}",
      same: "文本相同。",
    },
  );

  /** The stored version that is compared and replaced. */
  const seen = untrack(() => seenKey(name, entry));
  const shown = $derived(seen.value);
  const { fields, drop } = untrack(() => new Draft(`save/${name}`, { reason: "" }));
  const writer = new Writer();

  const before = $derived(textOf(bytesOf(shown?.Value ?? null)) ?? "");
  /** Computed once per version, so that the editor stays mounted during typing. */
  const isSame = $derived(!!shown && before === untrack(() => text));
  const isConflict = $derived((shown?.ModifyIndex ?? 0) !== base);

  const flagsChange = $derived({ before: String(shown?.Flags ?? 0), after: flags ?? String(shown?.Flags ?? 0) });

  function save(): void {
    const key = name;
    void writer.run({
      ...replacement(key, seen, encoded(text), flagsChange.after, fields.reason),
      done() {
        say(own("saved"));
        written(key);
        drop();
        finish();
      },
    });
  }
</script>

<Dialog wide title={own("title", { name })} isBusy={writer.isRunning} bind:open={() => true, (isOpen) => isOpen || close()}>
  <div class="stack">
    {#if writer.setback !== "changed"}<WriteProblem {writer} />{/if}
    {#if isConflict}
      <Notice kind="warn" title={own(shown ? "conflict" : "gone")}>{own(shown ? "conflictAbout" : "goneAbout")}</Notice>
    {/if}
    {#if problem}<Notice kind="warn" title={own("invalid", { line: problem.line, message: problem.message })} />{/if}
    {#if flagsChange.before !== flagsChange.after}<p><strong>{t("flagsChange", flagsChange)}</strong></p>{/if}
    {#if isSame}
      <p>{own("same")}</p>
    {:else}
      <div class="difference">
        <div class="names small faint" aria-hidden="true"><span>{own("now")}</span><span>{own("yours")}</span></div>
        {#key shown}<Difference {before} after={text} {format} label={own("yours")} onEdit={(edited) => (text = edited)} />{/key}
      </div>
    {/if}
    <label>{t("reason")}<input bind:value={fields.reason} maxlength="1000" placeholder={t("reasonHint")} /></label>
  </div>
  {#snippet actions()}
    {#if isConflict && shown}<button class="button" onclick={() => (drop(), finish())}>{own("theirs")}</button>{/if}
    <button class="button" onclick={() => (drop(), close())}>{t("cancel")}</button>
    <button class="button main" disabled={writer.isRunning} onclick={save}>{own(problem ? "anyway" : "save")}</button>
  {/snippet}
</Dialog>

<style>
  .difference { border: 1px solid var(--line); border-radius: 8px; overflow: clip; }
  .names { display: grid; grid-template-columns: 1fr 1fr; padding: 0.35rem 0.8rem; border-bottom: 1px solid var(--line); }
  label { display: grid; gap: 0.25rem; }
  @media (max-width: 52rem) { .names { display: none; } }
</style>
