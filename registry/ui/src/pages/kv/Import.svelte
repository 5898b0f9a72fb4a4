<script lang="ts">
  import { untrack } from "svelte";
  import { parsed, type Json } from "../../lib/json";
  import { problemText } from "../../lib/refusals";
  import { textOfFile } from "../../lib/value";
  import { words } from "../../lib/words";
  import Dialog from "../../parts/Dialog.svelte";
  import Notice from "../../parts/Notice.svelte";
  import Apply from "./Apply.svelte";
  import { compared, type Change } from "./changes";
  import { isExport, isHidden, keysOf, keysOfFiles, pathOf } from "./importing";
  import { asFolder } from "./names";

  /** Imports keys from files, after a preview. */
  const { folder, close }: { folder: string; close: () => void } = $props();

  const t = words(
    {
      title: "Import",
      kind: "What to import",
      json: "A JSON file with keys",
      jsonAbout: "An exported file, or a JSON object with nested objects as folders.",
      files: "Files",
      filesAbout: "Each file becomes a key.",
      directory: "A folder of files",
      directoryAbout: "Each file becomes a key, folders stay folders. Hidden files are left out.",
      file: "File",
      below: "Destination folder",
      go: "Import",
      failed: "This cannot be imported",
      twice: "It has two different values for {key}.",
      notText: "It is not UTF-8 text. Save it as UTF-8.",
      none: "It has no keys. Choose an exported file or a JSON object.",
      empty: "There is nothing to do: this export has no keys.",
      hidden: "{n} hidden {n|file is|files are} left out",
      hiddenAbout: "To import a hidden file, choose it under “Files”.",
    },
    {
      title: "导入",
      kind: "导入内容",
      json: "包含键的 JSON 文件",
      jsonAbout: "导出的文件，或以对象表示文件夹的 JSON 对象。",
      files: "文件",
      filesAbout: "每个文件成为一个键。",
      directory: "文件夹",
      directoryAbout: "每个文件成为一个键，保留文件夹结构，忽略隐藏文件。",
      file: "文件",
      below: "放在此处下",
      go: "导入",
      failed: "无法导入",
      twice: "其中 {key} 有两个不同的值。",
      notText: "该文件不是 UTF-8 文本。请以 UTF-8 保存。",
      none: "其中没有键。请选择导出的文件或 JSON 对象。",
      empty: "无需操作：此导出文件中没有键。",
      hidden: "已略过 {n} 个隐藏文件",
      hiddenAbout: "如需导入隐藏文件，请在“文件”中选择它。",
    },
  );

  const KINDS = ["json", "files", "directory"] as const;
  const HIDDEN_MAX = 5;

  let kind = $state<(typeof KINDS)[number]>("json");
  let files = $state.raw<File[]>([]);
  let below = $state(untrack(() => folder));
  let changes = $state.raw<Change[]>();
  let problem = $state("");
  /** Counts the previews, so that a slow one does not replace a later one. */
  let previews = 0;
  const hidden = $derived(files.filter(isHidden).map(pathOf));

  async function choose(event: Event & { currentTarget: HTMLInputElement }): Promise<void> {
    files = [...(event.currentTarget.files ?? [])];
    // An export contains full key names.
    below = kind === "json" && (await content().then(isExport, () => false)) ? "" : folder;
    await plan();
  }

  async function content(): Promise<Json> {
    const text = files[0] ? await textOfFile(files[0]) : "null";
    if (text === null) throw new Error(t("notText"));
    return parsed(text);
  }

  async function plan(): Promise<void> {
    const preview = ++previews;
    changes = undefined;
    problem = "";
    below = asFolder(below);
    if (!files.length) return;
    try {
      const json = kind === "json" && (await content());
      const wanted = json ? keysOf(json, below) : await keysOfFiles(files, below);
      if (!wanted.length && !(json && isExport(json))) throw new Error(t("none"));
      const last = new Map(wanted.map((each) => [each.key, each]));
      const twice = wanted.find((each) => last.get(each.key)!.value !== each.value);
      // In an export the last value wins, as for `registry kv import`.
      if (twice && !(json && isExport(json))) throw new Error(t("twice", { key: twice.key }));
      const found = last.size ? await compared([...last.values()]) : [];
      if (preview === previews) changes = found;
    } catch (failure) {
      if (preview === previews) problem = problemText(failure);
    }
  }

  function start(chosen: typeof kind): void {
    kind = chosen;
    files = [];
    void plan();
  }
</script>

<Dialog title={t("title")} bind:open={() => true, (isOpen) => isOpen || close()}>
  <div class="stack">
    <fieldset>
      <legend class="hidden-text">{t("kind")}</legend>
      {#each KINDS as each (each)}
        <label><input type="radio" name="kind" checked={kind === each} onchange={() => start(each)} /><span>{t(each)}<small class="faint">{t(`${each}About`)}</small></span></label>
      {/each}
    </fieldset>
    {#key kind}
      <input type="file" aria-label={t("file")} accept={kind === "json" ? ".json,application/json" : undefined} multiple={kind !== "json"} webkitdirectory={kind === "directory"} onchange={choose} />
    {/key}
    {#if files.length}
      <label class="below">{t("below")}<input class="mono" bind:value={below} onchange={plan} spellcheck="false" /></label>
    {/if}
    {#if hidden.length}
      <Notice kind="warn" title={t("hidden", { n: hidden.length })}>
        <p class="mono">{hidden.slice(0, HIDDEN_MAX).join(", ")}{hidden.length > HIDDEN_MAX ? ", …" : ""}</p>
        <p>{t("hiddenAbout")}</p>
      </Notice>
    {/if}
    {#if problem}<Notice kind="bad" title={t("failed")}>{problem}</Notice>{/if}
    {#if changes?.length}{#key changes}<Apply {changes} action={t("go")} />{/key}
    {:else if changes}<p role="status">{t("empty")}</p>{/if}
  </div>
</Dialog>

<style>
  fieldset { border: 0; padding: 0; margin: 0; display: grid; gap: 0.6rem; }
  fieldset label { display: flex; gap: 0.6rem; align-items: baseline; cursor: pointer; }
  fieldset input { min-height: 0; }
  small { display: block; }
  .below { display: grid; gap: 0.25rem; }
</style>
