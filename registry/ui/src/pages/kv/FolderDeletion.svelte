<script lang="ts">
  import { untrack } from "svelte";
  import { problemText } from "../../lib/refusals";
  import { router } from "../../lib/router.svelte";
  import { Seen } from "../../lib/seen.svelte";
  import { words } from "../../lib/words";
  import type { Write } from "../../lib/write.svelte";
  import Confirm from "../../parts/Confirm.svelte";
  import Notice from "../../parts/Notice.svelte";
  import { written } from "./live.svelte";
  import { parentOf } from "./names";
  import { placeOf } from "./places";
  import { remove, versionsBelow } from "./store";
  import { t } from "./words";

  /** Deletes a folder with all its keys, if none of them was written since they were counted. */
  const { name, close }: { name: string; close: () => void } = $props();

  const own = words(
    {
      about: "{n} {n|key|keys} will be deleted, including subfolders. Export the folder first if you may want them back.",
      counting: "Counting the keys…",
      written: "Someone else has written {n} {n|key|keys}",
    },
    {
      about: "将删除 {n} 个键，包括子文件夹中的键。如有需要，请先导出该文件夹。",
      counting: "正在统计键…",
      written: "其他人写入了 {n} 个键",
    },
  );

  const SHOWN_MAX = 20;

  type Versions = Map<string, number>;
  const folder = untrack(() => name);
  const read = () => versionsBelow(folder);
  const writtenSince = (before: Versions, now: Versions): string[] => [...now.keys()].filter((key) => now.get(key) !== before.get(key));
  const counted = untrack(read).then((versions) => new Seen(versions, read, (before, now) => !writtenSince(before, now).length));

  const write = (): Write => ({
    seen: { isCurrent: async () => (await counted).isCurrent() },
    send: (send) => remove(send, folder, "all"),
    isMade: async () => !(await read()).size,
    done() {
      written(null, false);
      router.go(placeOf(parentOf(folder)));
    },
  });
</script>

<Confirm title={t("deleteName", { name })} action={t("delete")} done={t("deleted", { name })} {write} bind:open={() => true, (isOpen) => isOpen || close()}>
  {#await counted}
    {own("counting")}
  {:then seen}
    <div class="stack">
      {#if seen.earlier}
        {const keys = $derived(writtenSince(seen.earlier, seen.value))}
        <Notice kind="warn" title={own("written", { n: keys.length })}>{#each keys.slice(0, SHOWN_MAX) as key (key)}<code>{key}</code>{/each}</Notice>
      {/if}
      <p>{own("about", { n: seen.value.size })}</p>
    </div>
  {:catch problem}
    {problemText(problem)}
  {/await}
</Confirm>

<style>
  code { display: block; }
</style>
