<script lang="ts">
  import { untrack } from "svelte";
  import { router } from "../../lib/router.svelte";
  import { words } from "../../lib/words";
  import Notice from "../../parts/Notice.svelte";
  import Folder from "./Folder.svelte";
  import Key from "./Key.svelte";
  import KeyTree from "./KeyTree.svelte";
  import { followKeys, onChange } from "./live.svelte";
  import { isFolder } from "./names";
  import Search from "./Search.svelte";
  import { Tree } from "./tree.svelte";

  /** The key tree or the search results, next to the open folder or key. */
  const { name }: { name: string } = $props();

  const t = words(
    { search: "Search names", failed: "The keys could not be loaded" },
    { search: "搜索名称", failed: "无法加载键" },
  );

  followKeys();
  const tree = new Tree();
  void tree.load("");
  onChange((key, isThere) => tree.take(key, isThere));

  $effect(() => {
    const opened = name;
    untrack(() => tree.reveal(opened));
  });

  const search = $derived(router.place.query.get("search") ?? "");
  let results = $state<Search>();

  /** On a phone, the search results replace the open folder or key. */
  let isSearching = $state(false);
  $effect(() => {
    void name;
    isSearching = false;
  });

  function onfocus(): void {
    isSearching = true;
  }

  function oninput(event: Event & { currentTarget: HTMLInputElement }): void {
    isSearching = true;
    router.filter("search", event.currentTarget.value);
  }

  function onkeydown(event: KeyboardEvent): void {
    if (event.key !== "ArrowDown" || !search) return;
    event.preventDefault();
    results?.enter();
  }
</script>

<div class={["panes", { searching: isSearching && search }]}>
  <div class="card side">
    <input type="search" placeholder={t("search")} aria-label={t("search")} value={search} {oninput} {onkeydown} {onfocus} />
    {#if search}
      <Search text={search} {name} bind:this={results} />
    {:else}
      <KeyTree {tree} {name} />
    {/if}
  </div>
  <div class="open stack">
    {#if tree.problem}<Notice kind="bad" title={t("failed")}>{tree.problem}</Notice>{/if}
    {#key name}
      {#if isFolder(name)}<Folder {name} {tree} />{:else}<Key {name} />{/if}
    {/key}
  </div>
</div>

<style>
  .panes { display: grid; grid-template-columns: minmax(15rem, 21rem) minmax(0, 1fr); gap: 1.25rem; align-items: start; }
  .side { position: sticky; top: 4.1rem; height: calc(100dvh - 5.2rem); display: flex; flex-direction: column; overflow: hidden; }
  input { margin: 0.6rem; }
  @media (max-width: 62rem) {
    .panes { grid-template-columns: minmax(0, 1fr); gap: 0.9rem; }
    .side { position: static; height: auto; background: none; border: 0; border-radius: 0; overflow: visible; }
    .side :global(.tree) { display: none; }
    input { margin: 0; }
    .panes:not(.searching) .side :global(.results), .searching .open { display: none; }
  }
</style>
