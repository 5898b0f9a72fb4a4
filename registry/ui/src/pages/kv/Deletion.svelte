<script lang="ts">
  import { router } from "../../lib/router.svelte";
  import { words } from "../../lib/words";
  import Confirm from "../../parts/Confirm.svelte";
  import { written } from "./live.svelte";
  import { isFolder, parentOf } from "./names";
  import { placeOf } from "./places";
  import { namesBelow, remove } from "./store";
  import { t } from "./words";

  /** Deletes a key if it is unchanged, or a folder with all its keys. */
  const { name, index = 0, close }: { name: string; index?: number; close: () => void } = $props();

  const own = words(
    {
      title: "Delete {name}",
      done: "Deleted {name}",
      key: "Applications that read this key will no longer find it.",
      folder: "{n} {n|key|keys} will be deleted, including subfolders. Export the folder first if you may want them back.",
      counting: "Counting the keys…",
      changed: "Someone else changed {name}, so it was not deleted. Review it and try again.",
    },
    {
      title: "删除 {name}",
      done: "已删除 {name}",
      key: "读取该键的应用将无法再找到它。",
      folder: "将删除 {n} 个键，包括子文件夹中的键。如有需要，请先导出该文件夹。",
      counting: "正在统计键…",
      changed: "{name} 在此期间已被更改，因此予以保留。请重新查看。",
    },
  );

  async function run(): Promise<void> {
    if (!(await remove(name, isFolder(name) ? "all" : index))) throw new Error(own("changed", { name }));
    written(isFolder(name) ? null : name, false);
    router.go(placeOf(parentOf(name)));
  }
</script>

<Confirm title={own("title", { name })} action={t("delete")} done={own("done", { name })} {run} bind:open={() => true, (isOpen) => isOpen || close()}>
  {#if isFolder(name)}
    {#await namesBelow(name)}
      {own("counting")}
    {:then names}
      {own("folder", { n: names.length })}
    {:catch problem}
      {problem.message}
    {/await}
  {:else}
    {own("key")}
  {/if}
</Confirm>
