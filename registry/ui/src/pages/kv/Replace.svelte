<script lang="ts">
  import { untrack } from "svelte";
  import { bytes } from "../../lib/shown";
  import { words } from "../../lib/words";
  import type { Write } from "../../lib/write.svelte";
  import Confirm from "../../parts/Confirm.svelte";
  import { written } from "./live.svelte";
  import { lastPart } from "./names";
  import { replacement, seenKey, type Entry } from "./store";
  import TheirChange from "./TheirChange.svelte";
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
    },
    {
      title: "用文件替换 {name}",
      file: "文件",
      sizes: "{before} 将被替换为 {after}",
      action: "替换",
      done: "已保存",
    },
  );

  let files = $state<FileList>();
  const file = $derived(files?.[0]);
  const seen = untrack(() => seenKey(entry.Key, entry));
  const size = $derived(bytesOf(seen.value?.Value ?? null).length);

  function write(): Write {
    const { Key, Flags } = seen.value ?? entry;
    const content = file!.arrayBuffer().then((buffer) => new Uint8Array(buffer));
    return { ...replacement(Key, seen, content, Flags), done: () => written(Key) };
  }
</script>

<Confirm title={t("title", { name: lastPart(entry.Key) })} action={t("action")} done={t("done")} disabled={!file} {write} bind:open={() => true, (isOpen) => isOpen || close()}>
  <div class="stack">
    <TheirChange {seen} />
    <label>{t("file")} <input type="file" bind:files /></label>
    {#if file}<p>{t("sizes", { before: bytes(size), after: bytes(file.size) })}</p>{/if}
  </div>
</Confirm>
