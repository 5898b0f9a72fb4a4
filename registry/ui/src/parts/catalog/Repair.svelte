<script lang="ts">
  import { say } from "../../lib/toasts.svelte";
  import Dialog from "../Dialog.svelte";
  import Notice from "../Notice.svelte";
  import { consequence, warningsOf, nameOf, run, type Task } from "./repair";
  import { t } from "./words";

  /** Explains a task, asks for confirmation, runs it and shows the result. */
  let { task = $bindable(null) }: { task?: Task | null } = $props();

  const TEXTS = {
    remove: { title: "removeTitle", button: "remove", done: "removed" },
    begin: { title: "beginTitle", button: "begin", done: "begun" },
    end: { title: "endTitle", button: "end", done: "ended" },
  } as const;

  let reason = $state("");
  let isRunning = $state(false);
  let problem = $state("");
  /** The agent's note on the result. The dialog stays open to show it. */
  let note = $state("");

  const what = $derived(task ? nameOf(task) : "");
  const texts = $derived(TEXTS[task?.what ?? "end"]);

  function close(): void {
    task = null;
    reason = problem = note = "";
  }

  async function start(event: SubmitEvent): Promise<void> {
    event.preventDefault();
    const asked = task;
    if (!asked || isRunning) return;
    isRunning = true;
    problem = "";
    try {
      note = await run(asked, reason);
      if (!note) {
        say(t(TEXTS[asked.what].done, { what }));
        close();
      }
    } catch (failure) {
      problem = failure instanceof Error ? failure.message : String(failure);
    } finally {
      isRunning = false;
    }
  }
</script>

<Dialog bind:open={() => task !== null, (isOpen) => !isOpen && !isRunning && close()} title={t(note ? texts.done : texts.title, { what })}>
  {#if note}
    <p class="note">{note}</p>
  {:else if task}
    <form id="repair" class="stack" onsubmit={start}>
      <p>{consequence(task)}</p>
      {#await warningsOf(task) then found}
        {#each found as warning (warning)}<Notice kind="warn" title={warning} />{/each}
      {/await}
      {#if task.what === "begin"}
        <label>{t("reason")}<input bind:value={reason} placeholder={t("reasonHint")} /></label>
      {/if}
      {#if problem}<Notice kind="bad" title={t("failed")}>{problem}</Notice>{/if}
    </form>
  {/if}
  {#snippet actions()}
    {#if note}
      <button class="button main" onclick={close}>{t("close")}</button>
    {:else}
      <button class="button" disabled={isRunning} onclick={close}>{t("cancel")}</button>
      <button class={["button", task?.what === "remove" ? "danger" : "main"]} form="repair" disabled={isRunning}>
        {isRunning ? t("working") : problem ? t("again") : t(texts.button)}
      </button>
    {/if}
  {/snippet}
</Dialog>

<style>
  label { display: grid; gap: 0.25rem; font-weight: 550; }
  input { font-weight: 400; }
  p { overflow-wrap: anywhere; }
  .note::first-letter { text-transform: uppercase; }
</style>
