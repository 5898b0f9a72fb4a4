<script lang="ts">
  import { Command, Dialog } from "bits-ui";
  import { untrack } from "svelte";
  import { explainDenial, writeDenial } from "../lib/access/guard";
  import { actions } from "../lib/actions.svelte";
  import { get } from "../lib/api";
  import { favourites, recent } from "../lib/favourites.svelte";
  import { problemText } from "../lib/refusals";
  import { router } from "../lib/router.svelte";
  import type { Api } from "../lib/schema";
  import { words } from "../lib/words";
  import { pages } from "../pages";
  import Icon, { type IconName } from "./Icon.svelte";

  let { open = $bindable(false) }: { open?: boolean } = $props();

  const t = words(
    {
      title: "Search or jump to",
      hint: "A name, ID, address or action",
      recent: "Recent",
      favourites: "Favourites",
      actions: "On this page",
      services: "Services",
      nodes: "Nodes",
      keys: "Keys",
      pages: "Pages",
      nothing: "Nothing found",
      exact: "Exact matches",
      similar: "IDs and addresses",
      instance: "{id} of {service} on {node}",
      searching: "Searching…",
      more: "There are more matches. Enter more of the text to narrow them down.",
      failed: "IDs and addresses could not be searched: {problem}",
    },
    {
      title: "搜索或跳转",
      hint: "名称、ID、地址或操作",
      recent: "最近访问",
      favourites: "收藏",
      actions: "当前页面",
      services: "服务",
      nodes: "节点",
      keys: "键",
      pages: "页面",
      nothing: "没有结果",
      exact: "完全匹配",
      similar: "ID 和地址",
      instance: "{node} 上 {service} 的 {id}",
      searching: "正在搜索…",
      more: "还有更多结果。请输入更完整的文本以缩小范围。",
      failed: "无法搜索 ID 和地址：{problem}",
    },
  );

  interface Entry {
    id: string;
    title: string;
    /** The address of a node or an instance. */
    detail?: string;
    denial?: string;
    icon: IconName;
    run: () => void;
  }
  interface Group {
    title: string;
    entries: Entry[];
  }

  type Place = Api["PlaceObject"];

  const SHOWN_MAX = 8;
  /** Each search scans the keys or the catalog on a server, so it waits for a pause in typing. */
  const SEARCH_PAUSE_MS = 200;

  let text = $state("");
  let services = $state.raw<string[]>([]);
  let nodes = $state.raw<string[]>([]);
  let keys = $state.raw<string[]>([]);
  let catalog = $state.raw<Api["PlacesObject"]>();
  let status = $state("");
  /** Whether the names of services and nodes are being loaded. */
  let isLoading = $state(false);
  /** The text that `keys` belong to. */
  let keysText = $state("");
  /** Enter was pressed before the best match was known. */
  let isEntered = $state(false);

  /** After a choice, the focus goes to the new page instead of the previous element. */
  let hasChosen = false;

  // Service and node names are loaded once. Keys are searched on the server.
  $effect(() => {
    if (!open) return;
    text = "";
    hasChosen = false;
    // If these requests fail, the palette still offers pages and recent items.
    isLoading = true;
    void Promise.allSettled([
      get<Record<string, string[]>>("/v1/catalog/services").then(({ value }) => (services = Object.keys(value))),
      get<Api["NodeObject"][]>("/v1/catalog/nodes").then(({ value }) => (nodes = value.map((each) => each.Node))),
    ]).then(() => (isLoading = false));
  });

  $effect(() => {
    const wanted = text.trim();
    if (!open || wanted.length < 2) {
      [keys, keysText] = [[], wanted];
      return;
    }
    const abort = new AbortController();
    const timer = setTimeout(async () => {
      const found = get<Api["FoundObject"]>("/v1/internal/ui/search", { text: wanted }, { signal: abort.signal });
      const shown = await found.then(({ value }) => value.Found.toSorted((a, b) => Number(b === wanted) - Number(a === wanted)).slice(0, SHOWN_MAX), () => []);
      if (!abort.signal.aborted) [keys, keysText] = [shown, wanted];
    }, SEARCH_PAUSE_MS);
    return () => {
      clearTimeout(timer);
      abort.abort();
    };
  });

  $effect(() => {
    const wanted = text.trim();
    // Enter must not open a match of the previous text.
    catalog = undefined;
    isEntered = false;
    status = "";
    if (!open || wanted.length < 2) return;
    status = t("searching");
    const abort = new AbortController();
    const timer = setTimeout(async () => {
      try {
        catalog = (await get<Api["PlacesObject"]>("/v1/internal/ui/search-catalog", { text: wanted }, { signal: abort.signal })).value;
        status = catalog.More ? t("more") : "";
      } catch (problem) {
        if (!abort.signal.aborted) status = t("failed", { problem: problemText(problem) });
      }
    }, SEARCH_PAUSE_MS);
    return () => {
      clearTimeout(timer);
      abort.abort();
    };
  });

  const open_ = (address: string) => () => router.go(address);

  function named(names: string[], page: string, icon: IconName, wanted: string): Entry[] {
    const found = names.filter((name) => name.toLowerCase().includes(wanted));
    const rank = (name: string) => Number(name.toLowerCase() === wanted) + Number(name.toLowerCase().startsWith(wanted));
    found.sort((a, b) => rank(b) - rank(a));
    return found.slice(0, SHOWN_MAX).map((name) => ({ id: `${page}/${name}`, title: name, icon, run: open_(router.to(page, name)) }));
  }

  const groups = $derived.by((): Group[] => {
    const wanted = text.trim().toLowerCase();
    const fits = (entry: { title: string }) => entry.title.toLowerCase().includes(wanted);
    const places = (list: { address: string; title: string }[], icon: IconName, name: string) =>
      list.filter(fits).map((each) => ({ id: `${name}:${each.address}`, title: each.title, icon, run: open_(each.address) }));
    // The name of a service or node stays the first choice, also if instances have it as their ID.
    const isName = [...services, ...nodes].some((name) => name.toLowerCase() === wanted);
    const matches = catalog?.Found ?? [];
    const isFirst = (each: Place) => each.Exact && !isName;
    const all: Group[] = [
      { title: t("exact"), entries: matches.filter(isFirst).map(matched) },
      { title: t("recent"), entries: places(recent.list, "history", "recent") },
      { title: t("favourites"), entries: places(favourites.list, "star", "favourite") },
      { title: t("actions"), entries: actions.list.filter(fits).map((each) => ({ ...each, id: `action:${each.title}` })) },
      { title: t("services"), entries: wanted ? named(services, "services", "services", wanted) : [] },
      { title: t("keys"), entries: keys.map(found) },
      { title: t("nodes"), entries: wanted ? named(nodes, "nodes", "nodes", wanted) : [] },
      { title: t("pages"), entries: pages().filter(fits).map((each) => ({ id: `page:${each.id}`, title: each.title, icon: each.icon, run: open_(router.to(each.id)) })) },
      { title: t("similar"), entries: matches.filter((each) => !isFirst(each)).map(matched) },
    ];
    // What has exactly the typed name comes before all that only contains it, however recent that is.
    const isExact = (entry: Entry) => entry.title.toLowerCase() === wanted;
    const hasExact = (group: Group) => group === all[0] || group.entries.some(isExact);
    for (const { entries } of all) entries.sort((a, b) => Number(isExact(b)) - Number(isExact(a)));
    return all.filter((group) => group.entries.length).sort((a, b) => Number(hasExact(b)) - Number(hasExact(a)));
  });

  /** Matches arrive one group at a time, and Enter opens the best one. */
  const firstId = $derived(groups[0]?.entries[0]?.id ?? "");
  let selected = $derived(firstId);

  const isSearching = $derived(!!text.trim() && (isLoading || keysText !== text.trim() || status === t("searching")));

  /** An exact match may be on its way, so Enter waits for the search, unless the user has chosen an entry. */
  function onkeydown(event: KeyboardEvent): void {
    if (event.key !== "Enter" || event.isComposing || !isSearching || selected !== firstId) return;
    event.preventDefault();
    event.stopPropagation();
    isEntered = true;
  }

  $effect(() => {
    if (!isEntered || isSearching) return;
    isEntered = false;
    const best = groups[0]?.entries[0];
    if (best) untrack(() => run(best));
  });

  function matched({ Node, Service, ServiceID, Address }: Place): Entry {
    const id = `${Node}/${ServiceID}`;
    const link = Service ? router.to("services", Service, { instance: id, open: id }) : router.to("nodes", Node);
    const title = Service ? t("instance", { id: ServiceID, service: Service, node: Node }) : Node;
    return { id: link, title, detail: Address, icon: Service ? "services" : "nodes", run: open_(link) };
  }

  function found(key: string): Entry {
    const address = router.to("kv", key.endsWith("/") || writeDenial("key", key) ? key : `${key}/edit`);
    return { id: `kv/${key}`, title: key, icon: "kv", run: open_(address) };
  }

  function run(entry: Entry): void {
    if (entry.denial) return explainDenial(entry.denial);
    hasChosen = true;
    open = false;
    entry.run();
  }
</script>

<Dialog.Root bind:open>
  <Dialog.Portal>
    <Dialog.Overlay class="dialog-shade" />
    <Dialog.Content class="dialog palette" aria-label={t("title")} onCloseAutoFocus={(event) => hasChosen && event.preventDefault()}>
      <Command.Root shouldFilter={false} bind:value={selected} loop label={t("title")}>
        <div class="ask"><Icon name="search" /><Command.Input {onkeydown} bind:value={text} placeholder={t("hint")} /></div>
        <Command.List>
          <Command.Viewport>
            {#if !groups.length && !status}<p class="nothing">{t("nothing")}</p>{/if}
            {#each groups as group (group.title)}
              <Command.Group value={group.title}>
                <Command.GroupHeading>{group.title}</Command.GroupHeading>
                <Command.GroupItems>
                  {#each group.entries as entry (entry.id)}
                    <Command.Item value={entry.id} onSelect={() => run(entry)}>
                      <Icon name={entry.denial ? "shield" : entry.icon} size={16} />
                      <span class={["cut", entry.denial && "faint"]}>
                        {entry.title}
                        {#if entry.denial}<small class="denial">{entry.denial}</small>{:else if entry.detail}<small class="cut">{entry.detail}</small>{/if}
                      </span>
                    </Command.Item>
                  {/each}
                </Command.GroupItems>
              </Command.Group>
            {/each}
          </Command.Viewport>
        </Command.List>
        <p class="status faint small" role="status">{status}</p>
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
  .denial { font-family: inherit; white-space: normal; }
  .status:not(:empty) { padding: 0.5rem 1rem 0.7rem; }
  .nothing { padding: 2rem; text-align: center; color: var(--faint); }
</style>
