<script lang="ts">
  import { onDestroy, untrack } from "svelte";
  import { guard, writeDenial } from "../../lib/access/guard";
  import { say } from "../../lib/toasts.svelte";
  import { words } from "../../lib/words";
  import { Writer } from "../../lib/write.svelte";
  import { holdDialog } from "../../parts/Dialog.svelte";
  import Notice from "../../parts/Notice.svelte";
  import WriteProblem from "../../parts/WriteProblem.svelte";
  import { dependsOn, kindOf, type Change, type Kind } from "./changes";
  import { Job } from "./job.svelte";
  import { written } from "./live.svelte";
  import { previewOf } from "./previews.svelte";
  import { t as keyText } from "./words";

  /** Previews a bulk write, runs it, and shows its progress. */
  const { changes, reason = "", action, needsConfirmation = true, finished }: {
    changes: readonly Change[];
    reason?: string;
    /** The button's text. */
    action: string;
    /** If false, starts at once unless a key would be overwritten. */
    needsConfirmation?: boolean;
    /** Called at the end if everything was done. */
    finished?: () => void;
  } = $props();

  const t = words(
    {
      new: "New",
      changed: "Changed",
      same: "Same",
      more: "and {n} more",
      overwrite: "Overwrite the {n} existing {n|key|keys} with a different value",
      progress: "{done} of {total}",
      stop: "Stop",
      go: "Continue",
      stopped: "Stopped. What was done stays; nothing is half written.",
      finished: "Done",
      nothing: "There is nothing to do: all keys already have these values.",
      unchanged: "Nothing was written.",
      skipped: "These keys were skipped because they exist with another value",
      failed: "Could not continue",
      refused: "These keys were skipped because someone else changed them",
      kept: "These originals are still there, because someone changed them or holds their lock",
      preview: "Keys and their values",
    },
    {
      new: "新增",
      changed: "更改",
      same: "相同",
      more: "还有 {n} 个",
      overwrite: "覆盖 {n} 个已存在且值不同的键",
      progress: "{done} / {total}",
      stop: "停止",
      go: "继续",
      stopped: "已停止。已完成的部分会保留，没有写到一半的键。",
      finished: "完成",
      nothing: "无需操作：所有键都已存在且值相同。",
      unchanged: "未写入任何内容。",
      skipped: "这些键已存在且值不同，因此被跳过",
      failed: "无法继续",
      refused: "其他人在此期间写入了这些键，因此保持原样",
      kept: "这些原键仍然存在，因为它们在此期间被更改或被锁定",
      preview: "键及其值",
    },
  );

  const KINDS: readonly Kind[] = ["changed", "new", "same"];
  const SHOWN_MAX = 100;

  let overwrites = $state(false);
  let job = $state.raw<Job>();
  const writer = new Writer();

  const groups = $derived(KINDS.map((kind) => ({ kind, list: changes.filter((each) => kindOf(each) === kind) })));
  const overwritten = $derived(groups[0]!.list.length);
  const shown = $derived(groups.flatMap(({ kind, list }) => list.map((change) => ({ kind, ...change }))));

  const isSkipped = (change: Change): boolean => !overwrites && dependsOn(change, (each) => kindOf(each) === "changed");
  const chosen = $derived(changes.filter((each) => !isSkipped(each)));
  const skipped = $derived(changes.filter(isSkipped).map(({ key }) => key));
  /** The first missing right. It would stop the job halfway. */
  const denial = $derived.by(() => {
    for (const each of chosen) {
      const isWritten = kindOf(each) === "new" || kindOf(each) === "changed";
      const found = isWritten && (writeDenial("key", each.key) || (each.source && writeDenial("key", each.source.Key)));
      if (found) return found;
    }
    return "";
  });

  function run(): void {
    const current = (job ??= new Job(chosen, reason));
    void writer.run({
      seen: null, // each operation names the index that the preview has shown
      send: (send) => current.run(send).finally(() => written(null)),
      isMade: () => current.isMade(),
      done: () => current.isFinished && !skipped.length && !current.refused.length && !current.kept.length && finished?.(),
    });
  }

  if (untrack(() => !needsConfirmation && !overwritten && !denial)) run();
  holdDialog(() => writer.isRunning);
  onDestroy(() => {
    if (job?.stop()) say(t("stopped"), { isProblem: true });
  });
</script>

<div class="stack">
  {#if !job}
    <p class="row">
      {#each groups as { kind, list } (kind)}{#if list.length}<span class={["badge", kind]}>{t(kind)} {list.length}</span>{/if}{/each}
    </p>
    <!-- svelte-ignore a11y_no_noninteractive_tabindex: it scrolls -->
    <ul tabindex="0" aria-label={t("preview")}>
      {#each shown.slice(0, SHOWN_MAX) as { kind, key, value, flags, present } (key)}
        {const old = $derived(kind === "changed" ? present : undefined)}
        <li>
          <span class={["badge", kind]}>{t(kind)}</span>
          <div>
            <code>{key}</code>
            {#if old && (old.Value ?? "") !== value}<del class="mono cut faint">{previewOf(old.Value)}</del>{/if}
            <span class={["mono cut", value ? "faint" : "warn"]}>{previewOf(value)}</span>
            {#if String(old?.Flags ?? flags) !== String(flags)}<span class="small warn">{keyText("flagsChange", { before: String(old!.Flags), after: String(flags) })}</span>{/if}
          </div>
        </li>
      {/each}
      {#if shown.length > SHOWN_MAX}<li class="faint">{t("more", { n: shown.length - SHOWN_MAX })}</li>{/if}
    </ul>
    {#if overwritten}
      <label class="choice"><input type="checkbox" bind:checked={overwrites} />{t("overwrite", { n: overwritten })}</label>
    {/if}
    {#if denial}<Notice kind="warn" icon="shield" title={denial} />{/if}
    <button class="button main" disabled={!changes.length} {@attach guard(denial)} onclick={run}>{action}</button>
  {:else}
    {#if job.total}
      <div class="row">
        <progress max={job.total} value={job.done} aria-label={action}></progress>
        <span class="number">{t("progress", { done: job.done, total: job.total })}</span>
        {#if writer.isRunning}<button class="button" onclick={() => job?.stop()}>{t("stop")}</button>
        {:else if !job.isFinished}<button class="button main" onclick={run}>{t("go")}</button>{/if}
      </div>
    {/if}
    {#if writer.setback}<WriteProblem {writer} refused={t("failed")} />
    {:else if !writer.isRunning}<p role="status">{t(!job.isFinished ? "stopped" : job.total ? "finished" : skipped.length ? "unchanged" : "nothing")}</p>{/if}
    {#each [{ title: t("skipped"), keys: skipped }, { title: t("refused"), keys: job.refused }, { title: t("kept"), keys: job.kept }] as { title, keys } (title)}
      {#if keys.length}<Notice kind="warn" {title}>{#each keys as key (key)}<code>{key}</code>{/each}</Notice>{/if}
    {/each}
  {/if}
</div>

<style>
  ul { max-height: 18rem; overflow: auto; border: 1px solid var(--line); border-radius: 8px; }
  li { display: flex; gap: 0.6rem; align-items: baseline; padding: 0.3rem 0.7rem; }
  li div { display: grid; min-width: 0; }
  .warn { color: var(--warn); }
  li + li { border-top: 1px solid var(--line); }
  .badge { padding: 0 0.5rem; border-radius: 99px; font-size: 0.85em; font-weight: 600; white-space: nowrap; color: var(--faint); background: var(--hover); }
  .new { color: var(--good); background: var(--good-bg); }
  .changed { color: var(--warn); background: var(--warn-bg); animation: none; }
  .button.main { justify-self: start; }
  progress { flex: 1; min-width: 8rem; accent-color: var(--accent); }
  code { display: block; }
</style>
