<script lang="ts">
  import { get } from "../../lib/api";
  import { problemText } from "../../lib/refusals";
  import type { Api } from "../../lib/schema";
  import { words } from "../../lib/words";
  import Icon from "../../parts/Icon.svelte";
  import { onChange } from "./live.svelte";
  import Marked from "./Marked.svelte";
  import { placeOf } from "./places";

  /** The keys whose name contains the text. The server does the search. */
  const { text, name }: { text: string; name: string } = $props();

  const t = words(
    {
      found: "{n} {n|key|keys} found",
      more: "These are the first {n}. Type more to see others.",
      nothing: "No key has this text in its name",
      results: "Matching keys",
    },
    {
      found: "找到 {n} 个键",
      more: "仅显示前 {n} 个，请输入更多内容以缩小范围。",
      nothing: "没有键的名称包含此文本",
      results: "找到的键",
    },
  );

  /** Each search scans the keys on a server, so it waits for a pause in typing. */
  const PAUSE_MS = 200;

  let found = $state.raw<Api["FoundObject"]>();
  let problem = $state("");
  let list = $state<HTMLElement>();

  /** Counts the keys that have come or gone among the matches. */
  let changes = $state(0);
  onChange((key, isThere) => {
    const fits = key?.toLowerCase().includes(text.toLowerCase()) && isThere !== found?.Found.includes(key) && !(isThere && found?.More);
    if (key === null || fits) changes += 1;
  });

  $effect(() => {
    void changes;
    const wanted = text;
    const abort = new AbortController();
    const timer = setTimeout(() => search(wanted, abort.signal), PAUSE_MS);
    return () => {
      clearTimeout(timer);
      abort.abort();
    };
  });

  async function search(wanted: string, signal: AbortSignal): Promise<void> {
    try {
      found = (await get<typeof found>("/v1/internal/ui/search", { text: wanted }, { signal })).value;
      problem = "";
    } catch (failure) {
      if (signal.aborted) return;
      problem = problemText(failure);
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
      {#each found.Found as key (key)}
        <li>
          <a href={placeOf(key)} aria-current={key === name ? "true" : undefined}>
            <span class="key"><Icon name="file" size={15} /><span><Marked text={key} part={text} /></span></span>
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
</style>
