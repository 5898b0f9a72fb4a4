<script lang="ts">
  import { onMount, untrack } from "svelte";
  import { ago } from "../../lib/shown";
  import { words } from "../../lib/words";
  import Notice from "../../parts/Notice.svelte";
  import Comparison from "./Comparison.svelte";
  import { KeyDraft } from "./drafts";
  import type { Entry } from "./store";

  /** Notices about a key: an unsaved draft, or a change by another user. */
  const { seen, entry, edit, take }: {
    /** The version that the user last acknowledged. */
    seen: Entry;
    entry: Entry;
    edit: () => void;
    take: () => void;
  } = $props();

  const t = words(
    {
      draft: "You have a draft of this key from {time}",
      go: "Continue editing",
      drop: "Discard the draft",
      changed: "Somebody has changed this key while you were here",
      show: "Show differences",
      hide: "Hide differences",
      take: "Got it",
      label: "Before and after the change",
    },
    {
      draft: "您有该键的草稿（{time}）",
      go: "继续编辑",
      drop: "放弃草稿",
      changed: "在您查看期间，该键已被他人更改",
      show: "显示差异",
      hide: "隐藏差异",
      take: "知道了",
      label: "更改前后",
    },
  );

  const place = untrack(() => new KeyDraft(entry.Key));
  let draft = $state.raw(place.read());
  // An editor that this view replaces stores its last keystrokes only while it unmounts.
  onMount(() => void (draft = place.read()));
  let isShown = $state(false);

  function drop(): void {
    place.drop();
    draft = null;
  }
</script>

{#if draft}
  <Notice kind="warn" icon="edit" title={t("draft", { time: ago(draft.time) })}>
    <div class="row">
      <button class="button" onclick={edit}>{t("go")}</button>
      <button class="button bare" onclick={drop}>{t("drop")}</button>
    </div>
  </Notice>
{/if}
{#if seen.ModifyIndex !== entry.ModifyIndex}
  <Notice kind="warn" icon="history" title={t("changed")}>
    <div class="row">
      <button class="button" aria-expanded={isShown} onclick={() => (isShown = !isShown)}>{t(isShown ? "hide" : "show")}</button>
      <button class="button bare" onclick={take}>{t("take")}</button>
    </div>
  </Notice>
  {#if isShown}
    <div class="card">
      <Comparison name={entry.Key} before={seen} after={entry} label={t("label")} />
    </div>
  {/if}
{/if}

<style>
  .row { margin-top: 0.5rem; }
  .card { overflow: clip; }
</style>
