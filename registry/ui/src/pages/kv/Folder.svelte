<script lang="ts">
  import { SvelteMap } from "svelte/reactivity";
  import { folderDenial, guard, writeDenial } from "../../lib/access/guard";
  import { offer, type Action } from "../../lib/actions.svelte";
  import { router } from "../../lib/router.svelte";
  import { attempt, say } from "../../lib/toasts.svelte";
  import { words } from "../../lib/words";
  import Denied from "../../parts/access/Denied.svelte";
  import Empty from "../../parts/access/Empty.svelte";
  import Ago from "../../parts/Ago.svelte";
  import Favourite from "../../parts/Favourite.svelte";
  import Icon from "../../parts/Icon.svelte";
  import LongList from "../../parts/LongList.svelte";
  import Notice from "../../parts/Notice.svelte";
  import Section, { keyFeed } from "../timeline/Section.svelte";
  import FolderDeletion from "./FolderDeletion.svelte";
  import { draftsBelow } from "./drafts";
  import Import from "./Import.svelte";
  import { onChange } from "./live.svelte";
  import { isFolder, lastPart, parentOf } from "./names";
  import NewKey from "./NewKey.svelte";
  import Path from "./Path.svelte";
  import { placeOf } from "./places";
  import { previewOf, Previews } from "./previews.svelte";
  import { readBelow } from "./store";
  import Transfer from "./Transfer.svelte";
  import type { Tree } from "./tree.svelte";
  import { download } from "../../lib/value";
  import { t } from "./words";

  /** The contents and actions of a folder. */
  const { name, tree }: { name: string; tree: Tree } = $props();

  const own = words(
    {
      newKey: "New key",
      import: "Import",
      export: "Export",
      rename: "Rename",
      copy: "Copy",
      none: "There are no keys yet",
      noneAbout: "Create one here, or import a file.",
      gone: "There is no such folder",
      goneAbout: "It has no keys. They may have been deleted or moved.",
      inIt: "Contents of {name}",
      drafts: "You have not saved these keys yet",
      empty: "This folder is empty",
      store: "the keys",
    },
    {
      newKey: "新建键",
      import: "导入",
      export: "导出",
      rename: "重命名",
      copy: "复制",
      none: "还没有键",
      noneAbout: "可在此创建，或导入文件。",
      gone: "没有这个文件夹",
      goneAbout: "其中没有键，可能已被删除或移动。",
      inIt: "{name} 中的内容",
      drafts: "以下键尚未保存",
      empty: "此文件夹为空",
      store: "所有键",
    },
  );

  const MARK_MS = 1600;

  const names = $derived([...(tree.folders.get(name) ?? [])]);
  const drafts = $derived(draftsBelow(name));
  const previews = new Previews();
  const timeline = keyFeed(() => name);
  const changed = new SvelteMap<string, true>();

  let dialog = $state<"" | "new" | "import" | "copy" | "move" | "delete">(router.place.query.has("new") ? "new" : "");

  onChange((key) => {
    void previews.refresh(key);
    if (key === null || parentOf(key) !== name) return;
    changed.set(key, true);
    setTimeout(() => changed.delete(key), MARK_MS);
  });

  /** Downloads the folder in the format of `registry kv export`. */
  async function save(): Promise<void> {
    const entries = await readBelow(name);
    const list = entries.map(({ Key: key, KeyBase64: key_base64, Flags: flags, Value }) => ({ key, key_base64, flags, value: Value ?? "" }));
    const text = JSON.stringify(list, null, 2).replace(/"flags": "(\d+)"/g, '"flags": $1');
    download(`${name.replace(/\/$/, "").replaceAll("/", "-") || "keys"}.json`, text);
    if (folderDenial(name)) say(t("leftOut", { name: name || own("store") }), { isProblem: true });
  }

  const ofFolder = $derived(writeDenial("key", name, "some"));
  const byIcon = $derived<Action[]>([
    { title: own("import"), icon: "upload", run: () => (dialog = "import"), denial: ofFolder },
    ...(names.length ? [{ title: own("export"), icon: "download", run: () => attempt(save) } satisfies Action] : []),
    ...(name && tree.folders.has(name) ? [{ title: t("delete"), icon: "trash", run: () => (dialog = "delete"), denial: writeDenial("key", name, "all") } satisfies Action] : []),
  ]);
  offer(() => [{ title: own("newKey"), icon: "plus", run: () => (dialog = "new"), denial: ofFolder }, ...byIcon]);
</script>

<div class="top">
  {#if name}<Path {name} />{/if}
  <div class="row">
    <h1>{name ? lastPart(name) : t("title")}</h1>
    {#if name}<Favourite address={router.to("kv", name)} title={name} />{/if}
    <span class="row push">
      {#each byIcon as { title, icon, run, denial } (title)}
        <button class="button bare square" aria-label={title} {title} {@attach guard(denial)} onclick={run}><Icon name={icon} /></button>
      {/each}
      {#if name && names.length}
        <button class="button" {@attach guard(ofFolder)} onclick={() => (dialog = "move")}>{own("rename")}</button>
        <button class="button" {@attach guard(writeDenial("key", "", "some"))} onclick={() => (dialog = "copy")}>{own("copy")}</button>
      {/if}
      <button class="button main" {@attach guard(ofFolder)} onclick={() => (dialog = "new")}><Icon name="plus" size={16} />{own("newKey")}</button>
    </span>
  </div>
</div>

{#if drafts.length}
  <Notice kind="warn" icon="edit" title={own("drafts")}>
    {#each drafts as draft (draft)}<a class="draft" href={placeOf(draft, { edit: "1" })}>{draft}</a>{/each}
  </Notice>
{/if}
{#if names.length}
  <div class="card">
    <LongList items={names} id={(each) => each} label={own("inIt", { name: name || t("top") })}>
      {#snippet row(each)}
        {const entry = $derived(isFolder(each) ? null : previews.of(each))}
        <a class={["line", changed.has(each) && "changed"]} href={placeOf(each)}>
          <Icon name={isFolder(each) ? "folder" : "file"} />
          <strong class="cut">{lastPart(each)}</strong>
          {#if entry}
            <code class={["cut", { faint: !entry.Value }]}>{previewOf(entry.Value)}</code>
            <small class="faint"><Ago index={entry.ModifyIndex} /></small>
          {/if}
        </a>
      {/snippet}
    </LongList>
  </div>
{:else if name && tree.folders.has("") && folderDenial(name)}
  <Denied reason={folderDenial(name)} />
{:else if name && tree.folders.has(name)}
  <Notice icon="folder" title={own("empty")}>{own("noneAbout")}</Notice>
{:else if tree.folders.has(name)}
  <Empty of="key"><Notice icon="kv" title={own("none")}>{own("noneAbout")}</Notice></Empty>
{:else if tree.folders.has("") && !tree.open.has(name)}
  <Notice icon="folder" title={own("gone")}>{own("goneAbout")}</Notice>
{/if}
<Section feed={timeline} />

{#if dialog === "new"}<NewKey folder={name} close={() => ((dialog = ""), router.filter("new", ""))} />{/if}
{#if dialog === "import"}<Import folder={name} close={() => (dialog = "")} />{/if}
{#if dialog === "copy" || dialog === "move"}<Transfer {name} isMove={dialog === "move"} close={() => (dialog = "")} />{/if}
{#if dialog === "delete"}<FolderDeletion {name} close={() => (dialog = "")} />{/if}

<style>
  .top { display: grid; gap: 0.35rem; }
  .push { gap: 0.25rem; }
  .push .main { margin-left: 0.35rem; }
  .line { display: grid; grid-template-columns: auto minmax(8rem, 0.7fr) minmax(0, 1fr) max-content; gap: 0.75rem; align-items: center; width: 100%; height: 100%; padding: 0 1rem; color: var(--text); }
  .line:hover { text-decoration: none; }
  .line > :global(svg) { color: var(--faint); }
  .draft { display: block; }
  code { color: var(--text); }
  @media (max-width: 40rem) {
    .line { grid-template-columns: auto minmax(0, 1fr) minmax(0, 1fr); }
    small { display: none; }
    .push { margin-left: 0; }
  }
</style>
