<script lang="ts" module>
  import { get } from "../../lib/api";

  const SEARCH = "/v1/internal/ui/search";

  /** Makes the server load the text of all keys, so that the first search is as fast as later ones. */
  export function prepareSearch(): void {
    // The search itself reports an error if the problem remains.
    get(SEARCH).catch(() => {});
  }
</script>

<script lang="ts">
  import { untrack } from "svelte";
  import type { Api } from "../../lib/schema";
  import { words } from "../../lib/words";
  import Icon from "../../parts/Icon.svelte";
  import Marked from "./Marked.svelte";
  import { placeOf } from "./places";

  /** The keys whose name or value contains the text. The server does the search. */
  const { text, name }: { text: string; name: string } = $props();

  const t = words(
    {
      found: "{n} {n|key|keys} found",
      more: "These are the first {n}. Type more to see others.",
      nothing: "No key or value has this text",
      results: "Matching keys",
    },
    {
      found: "找到 {n} 个键",
      more: "仅显示前 {n} 个，请输入更多内容以缩小范围。",
      nothing: "没有键或值包含此文本",
      results: "找到的键",
    },
  );

  type Found = Api["HitObject"];

  const SHOWN_MAX = 200;

  let found = $state.raw<{ Found: Found[]; More: boolean }>();
  let problem = $state("");
  let list = $state<HTMLElement>();

  $effect(() => {
    const wanted = text;
    const abort = new AbortController();
    void untrack(() => search(wanted, abort.signal));
    return () => abort.abort();
  });

  async function search(wanted: string, signal: AbortSignal): Promise<void> {
    try {
      const query = { text: wanted, limit: SHOWN_MAX };
      found = (await get<typeof found>(SEARCH, query, { signal })).value;
      problem = "";
    } catch (failure) {
      if (signal.aborted) return;
      problem = failure instanceof Error ? failure.message : String(failure);
    }
  }

  function onkeydown(event: KeyboardEvent): void {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (!step || !list) return;
    event.preventDefault();
    const links = [...list.querySelectorAll("a")];
    links[links.indexOf(document.activeElement as HTMLAnchorElement) + step]?.focus();
  }

  /** Moves the focus to the first result. */
  export function enter(): void {
    list?.querySelector("a")?.focus();
  }
</script>

<div class="results">
  {#if problem}
    <p class="bad" role="alert">{problem}</p>
  {:else if found}
    <p class="faint small" role="status">
      {found.Found.length ? t("found", { n: found.Found.length }) : t("nothing")}{#if found.More}. {t("more", { n: found.Found.length })}{/if}
    </p>
    <!-- svelte-ignore a11y_no_noninteractive_element_interactions -->
    <ul aria-label={t("results")} bind:this={list} {onkeydown}>
      {#each found.Found as each (each.Key)}
        <li>
          <a href={placeOf(each.Key)} aria-current={each.Key === name ? "true" : undefined}>
            <span class="key"><Icon name="file" size={15} /><span><Marked text={each.Key} part={text} /></span></span>
            {#if each.Excerpt !== null}<code><Marked text={each.Excerpt} part={text} /></code>{/if}
          </a>
        </li>
      {/each}
    </ul>
  {/if}
</div>

<style>
  .results { overflow: auto; flex: 1; }
  p { padding: 0.6rem 0.9rem 0.4rem; }
  .bad { color: var(--bad); }
  a { display: grid; gap: 0.15rem; padding: 0.4rem 0.9rem; color: var(--text); outline-offset: -2px; }
  a:hover { background: var(--hover); text-decoration: none; }
  a[aria-current] { background: var(--accent-bg); }
  .key { display: flex; gap: 0.4rem; overflow-wrap: anywhere; line-height: 1.35; }
  .key > span { min-width: 0; }
  .key :global(svg) { color: var(--faint); margin-top: 0.1rem; }
  code { padding-left: 1.35rem; color: var(--faint); white-space: pre-wrap; display: -webkit-box; -webkit-line-clamp: 3; line-clamp: 3; -webkit-box-orient: vertical; overflow: hidden; }
</style>
