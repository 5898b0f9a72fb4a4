<script lang="ts">
  import { bytes } from "../../lib/shown";
  import { words } from "../../lib/words";
  import Confirm from "../../parts/Confirm.svelte";
  import { written } from "./live.svelte";
  import { lastPart } from "./names";
  import { write, type Entry } from "./store";
  import { bytesOf } from "../../lib/value";

  /** Replaces the value of a key with an uploaded file. */
  const { entry, close }: { entry: Entry; close: () => void } = $props();

  const t = words(
    {
      title: "Replace {name} with a file",
      file: "File",
      sizes: "{before} are replaced by {after}",
      action: "Replace",
      done: "Saved",
      none: "Choose a file first",
      changed: "Someone else changed this key, so nothing was saved. Review it and try again.",
    },
    {
      title: "用文件替换 {name}",
      file: "文件",
      sizes: "{before} 将被替换为 {after}",
      action: "替换",
      done: "已保存",
      none: "请先选择文件",
      changed: "该键在此期间已被更改，未保存任何内容。请重新查看。",
    },
  );

  let files = $state<FileList>();
  const file = $derived(files?.[0]);
  const size = $derived(bytesOf(entry.Value).length);

  async function run(): Promise<void> {
    if (!file) throw new Error(t("none"));
    const value = new Uint8Array(await file.arrayBuffer());
    const isSaved = await write(entry.Key, value, { cas: entry.ModifyIndex, flags: entry.Flags });
    if (!isSaved) throw new Error(t("changed"));
    written(entry.Key);
  }
</script>

<Confirm title={t("title", { name: lastPart(entry.Key) })} action={t("action")} done={t("done")} {run} bind:open={() => true, (isOpen) => isOpen || close()}>
  <div class="stack">
    <label>{t("file")} <input type="file" bind:files /></label>
    {#if file}<p>{t("sizes", { before: bytes(size), after: bytes(file.size) })}</p>{/if}
  </div>
</Confirm>
