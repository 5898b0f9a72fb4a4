<script lang="ts">
  import { onDestroy } from "svelte";
  import { guard, writeDenial } from "../../lib/access/guard";
  import { isDenied } from "../../lib/api";
  import { problemText } from "../../lib/refusals";
  import { router } from "../../lib/router.svelte";
  import { words } from "../../lib/words";
  import Denied from "../../parts/access/Denied.svelte";
  import Notice from "../../parts/Notice.svelte";
  import Section, { keyFeed } from "../timeline/Section.svelte";
  import { KeyDraft } from "./drafts";
  import Edit from "./Edit.svelte";
  import History from "./History.svelte";
  import { onChange } from "./live.svelte";
  import { lastPart, parentOf } from "./names";
  import Path from "./Path.svelte";
  import { placeOf } from "./places";
  import { has } from "./plugins";
  import Reading from "./Reading.svelte";
  import { read, type Entry } from "./store";
  import Transfer from "./Transfer.svelte";
  import { bytesOf, textOf } from "../../lib/value";

  /** Shows one key, or edits it with `?edit`. Updates when the key changes. */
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

  /** The ends of the URLs of Consul's UI for editing a key, and for a new key in a folder. */
  const EDIT = "/edit";
  const CREATE = "create";

  /** null if the key does not exist. */
  let entry = $state.raw<Entry | null>();
  /** The version that the user last acknowledged. */
  let seen = $state.raw<Entry>();
  let problem = $state("");
  let denial = $state("");
  /** The open dialog for a copy or a move. It is not part of `Reading`, which is gone once a move has deleted the key. */
  let transfer = $state.raw<{ entry: Entry; isMove: boolean }>();
  const isText = $derived(!entry || textOf(bytesOf(entry.Value)) !== null);
  const isEditing = $derived(router.place.query.has("edit"));

  const timeline = keyFeed(() => name);
  const change = $derived(timeline.entries.findLast((each) => each.Index === entry?.ModifyIndex));

  /** A response may arrive after the user has left this key. */
  let isGone = false;
  onDestroy(() => (isGone = true));

  async function load(isOwn = false): Promise<void> {
    try {
      const found = await read(name);
      if (isGone) return;
      if (!found && !isEditing && name.endsWith(EDIT)) {
        return router.go(placeOf(name.slice(0, -EDIT.length), { edit: "1" }), { replace: true });
      }
      if (!found && !isEditing && entry === undefined && lastPart(name) === CREATE) return router.go(placeOf(parentOf(name), { new: "1" }), { replace: true });
      if (entry === undefined || found?.ModifyIndex !== entry?.ModifyIndex || found?.Value !== entry?.Value) entry = found;
      if (isOwn || !seen) seen = found ?? undefined;
      problem = denial = "";
    } catch (failure) {
      if (isDenied(failure)) [denial, entry, seen] = [problemText(failure), undefined, undefined];
      else problem = problemText(failure);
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
    <Edit {name} {entry} />
  {:else if entry}
    <Reading {entry} {change} seen={seen ?? entry} take={() => (seen = entry ?? undefined)} {edit} transfer={(isMove) => (transfer = { entry: entry!, isMove })} />
  {:else}
    <div><Path {name} /><h1>{lastPart(name)}</h1></div>
    <Notice icon="kv" title={t("none", { name })}>
      <p>{new KeyDraft(name).read() ? t("draft") : t("noneAbout")}</p>
      <button class="button" {@attach guard(writeDenial("key", name))} onclick={edit}>{t("create")}</button>
    </Notice>
    {#if has("kv")}<History {name} entry={null} />{/if}
  {/if}
  {#if !isEditing}<Section feed={timeline} />{/if}
  {#if transfer}<Transfer {name} entry={transfer.entry} isMove={transfer.isMove} close={() => (transfer = undefined)} />{/if}
{/if}
