<script lang="ts">
  import { onDestroy } from "svelte";
  import { isDenied } from "../../lib/api";
  import { router } from "../../lib/router.svelte";
  import { words } from "../../lib/words";
  import Denied from "../../parts/access/Denied.svelte";
  import Notice from "../../parts/Notice.svelte";
  import { DraftPlace } from "./drafts";
  import Edit from "./Edit.svelte";
  import History from "./History.svelte";
  import { onChange } from "./live.svelte";
  import { lastPart } from "./names";
  import Path from "./Path.svelte";
  import { placeOf } from "./places";
  import { has } from "./plugins";
  import Reading from "./Reading.svelte";
  import { read, type Entry } from "./store";
  import { bytesOf, textOf } from "./value";

  /** One key: to be read, or with `?edit` to be written. It follows what others write. */
  const { name }: { name: string } = $props();

  const t = words(
    {
      none: "There is no key {name}",
      noneAbout: "It may have been deleted or moved.",
      create: "Create it",
      draft: "You have a draft of it",
      failed: "The key could not be loaded",
    },
    {
      none: "没有键 {name}",
      noneAbout: "它可能已被删除或移动。",
      create: "创建",
      draft: "您有该键的草稿",
      failed: "无法加载该键",
    },
  );

  /** How the original spells the address of a key. */
  const EDIT = "/edit";

  /** null: there is none. */
  let entry = $state.raw<Entry | null>();
  /** As the user knows it: before others have changed it. */
  let seen = $state.raw<Entry>();
  let problem = $state("");
  let denial = $state("");
  const isText = $derived(!entry || textOf(bytesOf(entry.Value)) !== null);
  const isEditing = $derived(router.place.query.has("edit"));

  /** An answer may come when another key or page is open already. */
  let isGone = false;
  onDestroy(() => (isGone = true));

  async function load(isOwn = false): Promise<void> {
    try {
      const found = await read(name);
      if (isGone) return;
      if (!found && !isEditing && name.endsWith(EDIT)) {
        return router.go(placeOf(name.slice(0, -EDIT.length), { edit: "1" }), { replace: true });
      }
      if (entry === undefined || found?.ModifyIndex !== entry?.ModifyIndex || found?.Value !== entry?.Value) entry = found;
      if (isOwn || !seen) seen = found ?? undefined;
      problem = denial = "";
    } catch (failure) {
      if (isDenied(failure)) [denial, entry, seen] = [failure.message, undefined, undefined];
      else problem = failure instanceof Error ? failure.message : String(failure);
    }
  }

  void load();
  onChange((key, _, isOwn) => {
    if (key === null || key === name) void load(isOwn);
  });

  const edit = () => router.go(placeOf(name, { edit: "1" }));
</script>

{#if denial}
  <div><Path {name} /><h1>{lastPart(name)}</h1></div>
  <Denied reason={denial} />
{:else if problem}
  <Notice kind="bad" title={t("failed")}>{problem}</Notice>
{/if}
{#if entry !== undefined}
  {#if isEditing && isText}
    <Edit {name} {entry} reload={load} />
  {:else if entry}
    <Reading {entry} seen={seen ?? entry} take={() => (seen = entry ?? undefined)} {edit} />
  {:else}
    <div><Path {name} /><h1>{lastPart(name)}</h1></div>
    <Notice icon="kv" title={t("none", { name })}>
      <p>{new DraftPlace(name).read() ? t("draft") : t("noneAbout")}</p>
      <button class="button" onclick={edit}>{t("create")}</button>
    </Notice>
    {#if has("history")}<History {name} index={0} />{/if}
  {/if}
{/if}
