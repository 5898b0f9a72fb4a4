<script lang="ts">
  import { Command, Dialog } from "bits-ui";
  import { actions } from "../lib/actions.svelte";
  import { get } from "../lib/api";
  import { favourites, recent } from "../lib/favourites.svelte";
  import { router } from "../lib/router.svelte";
  import { words } from "../lib/words";
  import { pages } from "../pages";
  import Icon, { type IconName } from "./Icon.svelte";

  let { open = $bindable(false) }: { open?: boolean } = $props();

  const t = words(
    {
      title: "Search or jump to",
      hint: "A service, key, node, page or action",
      recent: "Recent",
      favourites: "Favourites",
      actions: "On this page",
      services: "Services",
      nodes: "Nodes",
      keys: "Keys",
      pages: "Pages",
      nothing: "Nothing found",
    },
    {
      title: "搜索或跳转",
      hint: "服务、键、节点、页面或操作",
      recent: "最近访问",
      favourites: "收藏",
      actions: "当前页面",
      services: "服务",
      nodes: "节点",
      keys: "键",
      pages: "页面",
      nothing: "没有结果",
    },
  );

  interface Entry {
    id: string;
    title: string;
    /** The matching part of a key's value. */
    excerpt?: string | null;
    icon: IconName;
    run: () => void;
  }
  interface Group {
    title: string;
    entries: Entry[];
  }

  interface Found {
    Key: string;
    Excerpt: string | null;
  }

  const SHOWN_MAX = 8;
  const SEARCH_PAUSE_MS = 80;

  let text = $state("");
  let services = $state.raw<string[]>([]);
  let nodes = $state.raw<string[]>([]);
  let keys = $state.raw<Found[]>([]);

  /** After a choice, the focus goes to the new page instead of the previous element. */
  let hasChosen = false;

  // Service and node names are loaded once. Keys are searched on the server.
  $effect(() => {
    if (!open) return;
    text = "";
    hasChosen = false;
    // If these requests fail, the palette still offers pages and recent items.
    get<Record<string, string[]>>("/v1/catalog/services").then(({ value }) => (services = Object.keys(value)), () => {});
    get<{ Node: string }[]>("/v1/catalog/nodes").then(({ value }) => (nodes = value.map((each) => each.Node)), () => {});
  });

  $effect(() => {
    const wanted = text.trim();
    if (!open || wanted.length < 2) {
      keys = [];
      return;
    }
    const abort = new AbortController();
    const timer = setTimeout(async () => {
      const query = { text: wanted, in: "all", limit: SHOWN_MAX };
      const found = get<{ Found: Found[] }>("/v1/internal/ui/search", query, { signal: abort.signal });
      const shown = await found.then(({ value }) => value.Found, () => []);
      if (!abort.signal.aborted) keys = shown;
    }, SEARCH_PAUSE_MS);
    return () => {
      clearTimeout(timer);
      abort.abort();
    };
  });

  const open_ = (address: string) => () => router.go(address);

  function named(names: string[], page: string, icon: IconName, wanted: string): Entry[] {
    const found = names.filter((name) => name.toLowerCase().includes(wanted));
    // Prefix matches come first.
    found.sort((a, b) => Number(b.toLowerCase().startsWith(wanted)) - Number(a.toLowerCase().startsWith(wanted)));
    return found.slice(0, SHOWN_MAX).map((name) => ({ id: `${page}/${name}`, title: name, icon, run: open_(router.to(page, name)) }));
  }

  const groups = $derived.by((): Group[] => {
    const wanted = text.trim().toLowerCase();
    const fits = (entry: { title: string }) => entry.title.toLowerCase().includes(wanted);
    const places = (list: { address: string; title: string }[], icon: IconName, name: string) =>
      list.filter(fits).map((each) => ({ id: `${name}:${each.address}`, title: each.title, icon, run: open_(each.address) }));
    const all: Group[] = [
      { title: t("recent"), entries: places(recent.list, "history", "recent") },
      { title: t("favourites"), entries: places(favourites.list, "star", "favourite") },
      { title: t("actions"), entries: actions.list.filter(fits).map((each) => ({ ...each, id: `action:${each.title}` })) },
      { title: t("services"), entries: wanted ? named(services, "services", "services", wanted) : [] },
      { title: t("keys"), entries: keys.map(found) },
      { title: t("nodes"), entries: wanted ? named(nodes, "nodes", "nodes", wanted) : [] },
      { title: t("pages"), entries: pages().filter(fits).map((each) => ({ id: `page:${each.id}`, title: each.title, icon: each.icon, run: open_(router.to(each.id)) })) },
    ];
    return all.filter((group) => group.entries.length);
  });

  function found({ Key, Excerpt }: Found): Entry {
    const address = router.to("kv", Key.endsWith("/") ? Key : `${Key}/edit`);
    return { id: `kv/${Key}`, title: Key, excerpt: Excerpt, icon: "kv", run: open_(address) };
  }

  function run(entry: Entry): void {
    hasChosen = true;
    open = false;
    entry.run();
  }
</script>

<Dialog.Root bind:open>
  <Dialog.Portal>
    <Dialog.Overlay class="dialog-shade" />
    <Dialog.Content class="dialog palette" aria-label={t("title")} onCloseAutoFocus={(event) => hasChosen && event.preventDefault()}>
      <Command.Root shouldFilter={false} loop label={t("title")}>
        <div class="ask"><Icon name="search" /><Command.Input bind:value={text} placeholder={t("hint")} /></div>
        <Command.List>
          <Command.Viewport>
            {#if !groups.length}<p class="nothing">{t("nothing")}</p>{/if}
            {#each groups as group (group.title)}
              <Command.Group value={group.title}>
                <Command.GroupHeading>{group.title}</Command.GroupHeading>
                <Command.GroupItems>
                  {#each group.entries as entry (entry.id)}
                    <Command.Item value={entry.id} onSelect={() => run(entry)}>
                      <Icon name={entry.icon} size={16} /><span class="cut">{entry.title}{#if entry.excerpt}<small class="cut">{entry.excerpt}</small>{/if}</span>
                    </Command.Item>
                  {/each}
                </Command.GroupItems>
              </Command.Group>
            {/each}
          </Command.Viewport>
        </Command.List>
      </Command.Root>
    </Dialog.Content>
  </Dialog.Portal>
</Dialog.Root>

<style>
  :global(.dialog.palette) { margin-top: min(12vh, 7rem); overflow: hidden; }
  .ask { display: flex; align-items: center; gap: 0.6rem; padding: 0.35rem 1rem; border-bottom: 1px solid var(--line); color: var(--faint); }
  .ask :global(input) { flex: 1; border: 0; background: none; outline: none; padding: 0.5rem 0; font-size: 1rem; color: var(--text); }
  :global(.palette [data-command-list]) { max-height: min(60vh, 28rem); overflow-y: auto; padding: 0.4rem; }
  :global(.palette [data-command-group-heading]) { padding: 0.5rem 0.6rem 0.2rem; color: var(--faint); font-size: 0.85em; font-weight: 600; }
  :global(.palette [data-command-item]) { display: flex; align-items: center; gap: 0.65rem; padding: 0.45rem 0.6rem; border-radius: 7px; cursor: pointer; }
  :global(.palette [data-command-item][data-selected]) { background: var(--accent-bg); color: var(--accent); }
  small { display: block; color: var(--faint); font-family: var(--mono); }
  .nothing { padding: 2rem; text-align: center; color: var(--faint); }
</style>
