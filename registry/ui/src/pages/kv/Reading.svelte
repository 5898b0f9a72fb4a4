<script lang="ts">
  import { guard, writeDenial } from "../../lib/access/guard";
  import { offer, type Action } from "../../lib/actions.svelte";
  import { copy } from "../../lib/clipboard";
  import { router } from "../../lib/router.svelte";
  import { attempt } from "../../lib/toasts.svelte";
  import { words } from "../../lib/words";
  import Favourite from "../../parts/Favourite.svelte";
  import Icon from "../../parts/Icon.svelte";
  import Panels from "../../parts/Panels.svelte";
  import type { Entry as Change } from "../timeline/entries";
  import Deletion from "./Deletion.svelte";
  import Facts from "./Facts.svelte";
  import History from "./History.svelte";
  import { lastPart } from "./names";
  import News from "./News.svelte";
  import Path from "./Path.svelte";
  import { has } from "./plugins";
  import Replace from "./Replace.svelte";
  import type { Entry } from "./store";
  import { bytesOf, download, textOf } from "../../lib/value";
  import Value from "./Value.svelte";
  import { t } from "./words";

  /** The value and actions of a key. */
  const { entry, change, seen, take, edit, transfer }: {
    entry: Entry;
    /** The timeline's entry for the last write. */
    change?: Change;
    /** The version that the user last acknowledged. */
    seen: Entry;
    /** Called when the user acknowledges `entry`. */
    take: () => void;
    edit: () => void;
    transfer: (isMove: boolean) => void;
  } = $props();

  const own = words(
    {
      edit: "Edit",
      copyValue: "Copy the value",
      copied: "Copied",
      download: "Download",
      upload: "Replace with a file",
      rename: "Rename",
      copy: "Copy to…",
      history: "History",
    },
    {
      edit: "编辑",
      copyValue: "复制值",
      copied: "已复制",
      download: "下载",
      upload: "用文件替换",
      rename: "重命名",
      copy: "复制到…",
      history: "历史",
    },
  );

  let dialog = $state<"" | "delete" | "replace">("");
  const value = $derived(bytesOf(entry.Value));
  const text = $derived(textOf(value));
  const isPast = $derived(has("kv") && router.place.query.has("history"));

  const ofKey = $derived(writeDenial("key", entry.Key));

  const save = () => download(lastPart(entry.Key), value);
  const copyValue = () => attempt(() => copy(text ?? ""), own("copied"));
  const showHistory = () => router.filter("history", isPast ? "" : "1");

  const actions = $derived<Action[]>([
    ...(text === null ? [] : [{ title: own("copyValue"), icon: "copy", run: copyValue } satisfies Action]),
    { title: own("download"), icon: "download", run: save },
    { title: own("upload"), icon: "upload", run: () => (dialog = "replace"), denial: ofKey },
    { title: t("delete"), icon: "trash", run: () => (dialog = "delete"), denial: ofKey },
  ]);
  /** These actions have text labels, because their icons are not obvious. */
  const named = $derived<Action[]>([
    { title: own("rename"), icon: "next", run: () => transfer(true), denial: ofKey },
    { title: own("copy"), icon: "folder", run: () => transfer(false), denial: writeDenial("key", "", "some") },
  ]);
  offer(() => [{ title: own("edit"), icon: "edit", run: edit, denial: ofKey }, ...actions, ...named]);
</script>

<div class="top">
  <Path name={entry.Key} />
  <div class="row">
    <h1>{lastPart(entry.Key)}</h1>
    <Favourite address={router.to("kv", entry.Key)} title={entry.Key} />
    <span class="row push">
      {#each actions as { title, icon, run, denial } (title)}
        <button class="button bare square" aria-label={title} {title} {@attach guard(denial)} onclick={run}><Icon name={icon} /></button>
      {/each}
      {#each named as { title, run, denial } (title)}<button class="button" {@attach guard(denial)} onclick={run}>{title}</button>{/each}
      {#if has("kv")}
        <button class="button" aria-pressed={isPast} onclick={showHistory}><Icon name="history" size={16} />{own("history")}</button>
      {/if}
      {#if text !== null}<button class="button main" {@attach guard(ofKey)} onclick={edit}><Icon name="edit" size={16} />{own("edit")}</button>{/if}
    </span>
  </div>
</div>
<Facts {entry} {change} size={value.length} />
<News {seen} {entry} {edit} {take} />
{#if isPast}<History name={entry.Key} {entry} />
{:else}<Value {entry} {value} {text} />{/if}
<Panels page="key" subject={entry.Key} />

{#if dialog === "delete"}<Deletion {entry} close={() => (dialog = "")} />{/if}
{#if dialog === "replace"}<Replace {entry} close={() => (dialog = "")} />{/if}

<style>
  .top { display: grid; gap: 0.35rem; }
  .push { gap: 0.25rem; }
  [aria-pressed="true"] { background: var(--accent-bg); border-color: var(--accent); color: var(--accent); }
  .push .main { margin-left: 0.35rem; }
</style>
