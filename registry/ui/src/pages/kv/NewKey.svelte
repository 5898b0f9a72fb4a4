<script lang="ts">
  import { untrack } from "svelte";
  import { guard, writeDenial } from "../../lib/access/guard";
  import { Draft } from "../../lib/draft.svelte";
  import { router } from "../../lib/router.svelte";
  import { words } from "../../lib/words";
  import Dialog from "../../parts/Dialog.svelte";
  import { placeOf } from "./places";
  import { t } from "./words";

  /** Asks for the name of a new key; its value is written on the next page. */
  const { folder, close }: { folder: string; close: () => void } = $props();

  const own = words(
    {
      title: "New key",
      name: "Name",
      about: "Slashes make folders: app/db/port",
      next: "Write the value",
      folder: "A key's name cannot end with a slash",
    },
    {
      title: "新建键",
      name: "名称",
      about: "斜杠表示文件夹：app/db/port",
      next: "编写值",
      folder: "键名不能以斜杠结尾",
    },
  );

  const { fields, drop } = untrack(() => new Draft(`new-key/${folder}`, { name: folder }));
  const { name } = $derived(fields);
  const isNamed = $derived(!!name.trim() && !name.trim().endsWith("/"));

  function go(event: SubmitEvent): void {
    event.preventDefault();
    const address = placeOf(name.trim(), { edit: "1" });
    finish();
    router.go(address);
  }

  function finish(): void {
    drop();
    close();
  }
</script>

<Dialog title={own("title")} bind:open={() => true, (isOpen) => isOpen || close()}>
  <form id="new-key" class="stack" onsubmit={go}>
    <label>{own("name")}<input class="mono" bind:value={fields.name} required spellcheck="false" autocapitalize="off" /></label>
    <p class="faint small">{name !== folder && name.endsWith("/") ? own("folder") : own("about")}</p>
  </form>
  {#snippet actions()}
    <button class="button" onclick={finish}>{t("cancel")}</button>
    <button class="button main" form="new-key" {@attach guard(isNamed ? writeDenial("key", name) : "")} disabled={!isNamed}>{own("next")}</button>
  {/snippet}
</Dialog>

<style>
  label { display: grid; gap: 0.25rem; }
</style>
