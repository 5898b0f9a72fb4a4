<script lang="ts">
  import { untrack } from "svelte";
  import { folderDenial, guard, writeDenial } from "../../lib/access/guard";
  import { Draft } from "../../lib/draft.svelte";
  import { router } from "../../lib/router.svelte";
  import { say } from "../../lib/toasts.svelte";
  import { words } from "../../lib/words";
  import { Writer } from "../../lib/write.svelte";
  import Dialog from "../../parts/Dialog.svelte";
  import Notice from "../../parts/Notice.svelte";
  import WriteProblem from "../../parts/WriteProblem.svelte";
  import Apply from "./Apply.svelte";
  import { compared, type Change } from "./changes";
  import { asFolder, isFolder } from "./names";
  import { placeOf } from "./places";
  import { readBelow, seenKey, type Entry } from "./store";
  import TheirChange from "./TheirChange.svelte";
  import { t } from "./words";

  /** Renames, moves or copies a folder with all that is in it, or the version `entry` of a key. */
  const { name, entry, isMove, close }: { name: string; entry?: Entry; isMove: boolean; close: () => void } = $props();

  const own = words(
    {
      move: "Rename or move {name}",
      copy: "Copy {name}",
      to: "New name",
      moveAbout: "Applications that read the old name will no longer find it.",
      copyAbout: "The original stays as it is.",
      goMove: "Move",
      goCopy: "Copy",
      same: "This is the current name",
      inside: "A folder cannot be placed inside itself",
      folder: "A key's name cannot end with a slash",
      gone: "{name} no longer exists",
      bytes: "Nothing was written: the name of {name} is not UTF-8. Use registry kv export and kv import.",
    },
    {
      move: "重命名或移动 {name}",
      copy: "复制 {name}",
      to: "新名称",
      moveAbout: "读取旧名称的应用将无法再找到它。",
      copyAbout: "原内容保持不变。",
      goMove: "移动",
      goCopy: "复制",
      same: "这是当前名称",
      inside: "文件夹不能放入自身",
      folder: "键名不能以斜杠结尾",
      gone: "{name} 已不存在",
      bytes: "未写入任何内容：{name} 的名称不是 UTF-8。请使用 registry kv export 和 kv import。",
    },
  );

  const { fields, drop } = untrack(() => new Draft(`${isMove ? "move" : "copy"}/${name}`, { wanted: name, reason: "" }));
  const { wanted, reason } = $derived(fields);
  const seen = untrack(() => (entry ? seenKey(name, entry) : null));
  const writer = new Writer();
  let changes = $state.raw<Change[]>();

  const target = $derived(isFolder(name) ? asFolder(wanted) : wanted.trim());
  const problem = $derived.by(() => {
    if (target === name) return own("same");
    if (isFolder(name)) return target.startsWith(name) ? own("inside") : "";
    return isFolder(target) ? own("folder") : "";
  });

  const denial = $derived(problem ? "" : writeDenial("key", target, isFolder(name) ? "some" : "name"));

  const leftOut = $derived(isFolder(name) && folderDenial(name) ? t("leftOut", { name }) : "");

  async function plan(): Promise<void> {
    const entries = seen ? [seen.value].filter((each) => each !== null) : await readBelow(name);
    if (!entries.length) throw new Error(own("gone", { name }));
    const unnamed = entries.find((each) => each.KeyBase64);
    if (unnamed) throw new Error(own("bytes", { name: unnamed.Key }));
    changes = await compared(
      entries.map((source) => ({
        key: target + source.Key.slice(name.length),
        value: source.Value ?? "",
        flags: source.Flags,
        source: isMove ? source : undefined,
      })),
    );
  }

  function onsubmit(event: SubmitEvent): void {
    event.preventDefault();
    // The plan only reads. `Apply` sends the writes, and looks for those whose response is lost.
    void writer.run({ seen, send: plan, isMade: async () => false });
  }

  function finished(): void {
    const address = placeOf(target);
    if (leftOut) say(leftOut, { isProblem: true });
    drop();
    close();
    router.go(address);
  }
</script>

<Dialog title={own(isMove ? "move" : "copy", { name })} isBusy={writer.isRunning} bind:open={() => true, (isOpen) => isOpen || close()}>
  <div class="stack">
    {#if leftOut}<Notice kind="warn" icon="shield" title={leftOut} />{/if}
    {#if changes}
      <Apply {changes} {reason} action={own(isMove ? "goMove" : "goCopy")} needsConfirmation={false} {finished} />
    {:else}
      <WriteProblem {writer} />
      {#if seen}<TheirChange {seen} />{/if}
      <form class="stack" {onsubmit}>
        <label>{own("to")}<input class="mono" bind:value={fields.wanted} required spellcheck="false" autocapitalize="off" /></label>
        <label>{t("reason")}<input bind:value={fields.reason} maxlength="1000" placeholder={t("reasonHint")} /></label>
        <p class="faint small">{problem || denial || own(isMove ? "moveAbout" : "copyAbout")}</p>
        <button class="button main" disabled={!!problem || writer.isRunning} {@attach guard(denial)}>{own(isMove ? "goMove" : "goCopy")}</button>
      </form>
    {/if}
  </div>
</Dialog>

<style>
  label { display: grid; gap: 0.25rem; }
  button { justify-self: end; }
</style>
