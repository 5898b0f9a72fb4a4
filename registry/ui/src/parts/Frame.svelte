<script lang="ts">
  import { tick, type Snippet } from "svelte";
  import { MediaQuery } from "svelte/reactivity";
  import { agent } from "../lib/agent.svelte";
  import { connection } from "../lib/connection.svelte";
  import { router } from "../lib/router.svelte";
  import { words } from "../lib/words";
  import { pages, type Page } from "../pages";
  import { provideUnfinished } from "../pages/applications/unfinished.svelte";
  import Account from "./access/Account.svelte";
  import Connection from "./Connection.svelte";
  import Datacenters from "./Datacenters.svelte";
  import Icon from "./Icon.svelte";
  import Outage from "./Outage.svelte";
  import Palette from "./Palette.svelte";
  import Preferences from "./Preferences.svelte";

  /** The layout of every page: the menu, the search and the connection state. */
  const { page, children }: { page: Page | undefined; children: Snippet } = $props();

  const t = words(
    { menu: "Menu", close: "Close the menu", skip: "Skip to content", search: "Search or jump to…", on: "Agent {node}", toApprove: "{n} to approve" },
    { menu: "菜单", close: "关闭菜单", skip: "跳到内容", search: "搜索或跳转…", on: "代理 {node}", toApprove: "{n} 个待批准" },
  );

  const unfinished = provideUnfinished();
  const toApprove = $derived(new Set(unfinished.value?.flatMap(({ Rollout }) => (Rollout?.MayApprove ? Rollout.Release : []))).size);

  const searchKeys = navigator.platform.startsWith("Mac") ? "⌘ K" : "Ctrl K";

  /** On small screens the open menu covers the page and makes it inert. */
  const isSmall = new MediaQuery("max-width: 52rem");
  let menuIsOpen = $state(false);
  const isCovered = $derived(menuIsOpen && isSmall.current);

  let paletteIsOpen = $state(false);
  let opener: HTMLElement;
  let closer: HTMLElement;

  $effect(() => {
    void router.place;
    menuIsOpen = false;
  });

  async function setMenu(isOpen: boolean): Promise<void> {
    menuIsOpen = isOpen;
    await tick();
    (isOpen ? closer : opener).focus();
  }

  function onkeydown(event: KeyboardEvent): void {
    if (event.key === "Escape" && isCovered) void setMenu(false);
    if (event.key.toLowerCase() === "k" && (event.ctrlKey || event.metaKey)) {
      event.preventDefault();
      paletteIsOpen = !paletteIsOpen;
    }
  }
</script>

<svelte:window {onkeydown} />
<a class="skip" href="#content" inert={isCovered} onclick={(event) => { event.preventDefault(); document.getElementById("content")?.focus(); }}>{t("skip")}</a>
<div class="frame">
  <aside class={{ open: menuIsOpen }}>
    <div class="top">
      <a class="logo" href={router.to("overview")} aria-label="registry">
        <svg viewBox="0 0 32 32" width="32" height="32" aria-hidden="true">
          <rect width="32" height="32" rx="8" />
          <path d="M16 9.5v13M10.4 12.8l11.2 6.4M21.6 12.8l-11.2 6.4" />
          <circle cx="16" cy="16" r="4" />
        </svg>
      </a>
      <div class="name"><span><strong>registry</strong> <small class="faint">{agent.version}</small></span><Datacenters /></div>
      <button class="button bare square closer" aria-label={t("close")} bind:this={closer} onclick={() => setMenu(false)}>
        <Icon name="close" />
      </button>
    </div>
    <nav aria-label={t("menu")}>
      {#each pages() as each (each.id)}
        <a href={router.to(each.id)} aria-current={each.id === page?.id ? "page" : undefined}>
          <Icon name={each.icon} />{each.title}
          {#if each.id === "applications" && toApprove}<span class="pill warn push" role="img" aria-label={t("toApprove", { n: toApprove })} title={t("toApprove", { n: toApprove })}>{toApprove}</span>{/if}
        </a>
      {/each}
    </nav>
    <div class="foot">
      {#if agent.accessControl !== "off"}<Account />{/if}
      <Preferences />
      <small class="faint cut">{agent.node && t("on", { node: agent.node })}</small>
    </div>
  </aside>
  {#if isCovered}<button class="dialog-shade shade" tabindex="-1" aria-hidden="true" onclick={() => setMenu(false)}></button>{/if}
  <div class="main" inert={isCovered}>
    <header>
      <button class="button bare square opener" aria-label={t("menu")} aria-expanded={menuIsOpen} bind:this={opener} onclick={() => setMenu(true)}>
        <Icon name="menu" />
      </button>
      <button class="search" onclick={() => (paletteIsOpen = true)}>
        <Icon name="search" size={16} /><span class="cut">{t("search")}</span><kbd>{searchKeys}</kbd>
      </button>
      <Connection />
    </header>
    <main id="content" tabindex="-1">
      <Outage />
      <div class={["contents", { stale: connection.isStale }]}>{@render children()}</div>
    </main>
  </div>
</div>
<Palette bind:open={paletteIsOpen} />

<style>
  .skip { position: fixed; top: -4rem; left: 1rem; z-index: 99; padding: 0.5rem 1rem; background: var(--card); }
  .skip:focus { top: 0.5rem; }
  .frame { display: grid; grid-template-columns: 13.5rem minmax(0, 1fr); min-height: 100dvh; }
  aside {
    position: sticky; top: 0; align-self: start; height: 100dvh; overflow-y: auto;
    display: flex; flex-direction: column; gap: 1rem; padding: 0.9rem 0.7rem;
    background: var(--card); border-right: 1px solid var(--line);
  }
  .top { display: flex; align-items: center; gap: 0.6rem; padding: 0 0.4rem; line-height: 1.25; }
  .logo { display: grid; }
  .logo rect { fill: var(--accent); }
  .logo path { fill: none; stroke: var(--on-accent); stroke-width: 2.4; stroke-linecap: round; }
  .logo circle { fill: var(--on-accent); }
  .name { display: grid; justify-items: start; min-width: 0; flex: 1; }
  nav { display: grid; gap: 2px; }
  nav a { display: flex; align-items: center; gap: 0.65rem; padding: 0.42rem 0.6rem; border-radius: 7px; color: var(--faint); font-weight: 550; }
  nav a:hover { background: var(--hover); color: var(--text); text-decoration: none; }
  nav a[aria-current] { background: var(--accent-bg); color: var(--accent); }
  .foot { margin-top: auto; display: grid; grid-template-columns: minmax(0, 1fr); gap: 0.6rem; padding: 0 0.3rem; }
  .main { min-width: 0; }
  header {
    position: sticky; top: 0; z-index: 20; display: flex; align-items: center; gap: 0.75rem;
    padding: 0.6rem 1.5rem; background: color-mix(in srgb, var(--page) 88%, transparent); backdrop-filter: blur(8px);
  }
  .search {
    display: flex; align-items: center; gap: 0.55rem; width: min(27rem, 100%); min-width: 0; min-height: 2.25rem; padding: 0 0.55rem 0 0.75rem;
    background: var(--card); border: 1px solid var(--line); border-radius: 8px; color: var(--faint); cursor: pointer; text-align: left;
  }
  .search:hover { border-color: var(--accent); }
  .search span { flex: 1; }
  kbd { font: 0.78rem var(--mono); border: 1px solid var(--line); border-radius: 5px; padding: 0.05rem 0.35rem; white-space: nowrap; }
  main { max-width: 84rem; padding: 0.9rem 1.5rem 4rem; outline: none; }
  .opener, .closer, .shade { display: none; }
  @media (max-width: 52rem) {
    .frame { grid-template-columns: minmax(0, 1fr); }
    aside { position: fixed; inset: 0 auto 0 0; z-index: 40; width: min(17rem, 85vw); visibility: hidden; transform: translateX(-100%); box-shadow: var(--shadow); }
    aside.open { visibility: visible; transform: none; transition: transform 0.16s; }
    nav a { padding: 0.6rem; }
    .shade { display: block; z-index: 30; border: 0; }
    .opener, .closer { display: inline-flex; flex: none; }
    header { padding: 0.5rem 0.75rem; }
    main { padding: 0.6rem 0.75rem 3rem; }
    kbd { display: none; }
  }
</style>
