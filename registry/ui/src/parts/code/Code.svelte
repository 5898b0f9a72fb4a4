<script lang="ts">
  import { untrack } from "svelte";
  import { words } from "../../lib/words";
  import type { Editor, Options } from "./editor";
  import type { Format } from "../../lib/value";

  /** A viewer or editor with syntax highlighting. */
  const {
    text,
    format,
    label,
    authors,
    onEdit,
    onProblem,
    takesFocus = true,
  }: { text: string; format: Format; label: string } & Pick<Options, "authors" | "onEdit" | "onProblem" | "takesFocus"> = $props();

  const t = words(
    { failed: "The editor could not be loaded. Reload the page; drafts are kept." },
    { failed: "无法加载编辑器。请重新加载页面，草稿会保留。" },
  );

  /** The number of characters shown as plain text while the editor loads. */
  const BEGINNING = 20_000;

  let editor = $state.raw<Editor>();
  let hasFailed = $state(false);

  /** Creates the editor, and creates it again when the format changes. */
  function edit(host: HTMLElement): () => void {
    const wanted = format;
    let isGone = false;
    import("./editor").then(
      ({ Editor }) => {
        if (isGone) return;
        editor = new Editor(host, untrack(() => ({ text, label, authors, onEdit, onProblem, takesFocus, format: wanted })));
      },
      () => (hasFailed = true),
    );
    return () => {
      isGone = true;
      editor?.destroy();
      editor = undefined;
    };
  }

  $effect(() => {
    const [shown, wanted] = [editor, text];
    untrack(() => shown?.replace(wanted, !onEdit)); // it calls `onEdit`
  });
  $effect(() => editor?.setAuthors(authors));

  export function goTo(offset: number): void {
    editor?.goTo(offset);
  }
</script>

{#if hasFailed}<p role="alert">{t("failed")}</p>{/if}
{#if !editor}<pre>{text.slice(0, BEGINNING)}</pre>{/if}
<div {@attach edit}></div>

<style>
  pre { padding: 0.6rem 1rem 0.6rem 3rem; font-size: 13px; line-height: 1.55; }
  p { padding: 0.75rem 1rem; color: var(--bad); }
</style>
