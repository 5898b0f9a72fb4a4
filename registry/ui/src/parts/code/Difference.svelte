<script lang="ts">
  import { untrack } from "svelte";
  import { MediaQuery } from "svelte/reactivity";
  import type { Format } from "../../lib/value";
  import { words } from "../../lib/words";

  /** Compares two texts. The second is editable if `onEdit` is given. */
  const {
    before,
    after,
    format,
    label,
    onEdit,
  }: {
    before: string;
    after: string;
    format: Format;
    label: string;
    onEdit?: (text: string) => void;
  } = $props();

  const t = words({ ends: "Line ends: {before} → {after}" }, { ends: "换行符：{before} → {after}" });

  const endsOf = (text: string) => [/(^|[^\r])\n/.test(text) && "LF", text.includes("\r\n") && "CRLF"].filter(Boolean).join(" + ");
  const ends = $derived({ before: endsOf(before), after: endsOf(after) });

  const isWide = new MediaQuery("min-width: 52rem");

  /** An editable view ignores changes of `after`. Wrap it in `{#key}` to reset it. */
  function show(host: HTMLElement): () => void {
    const shown = { label, format, onEdit, text: onEdit ? untrack(() => after) : after };
    const parts = [before, isWide.current] as const;
    let end = () => {};
    let isGone = false;
    void import("./editor").then(({ compare }) => {
      if (!isGone) end = compare(host, parts[0], shown, parts[1]);
    });
    return () => {
      isGone = true;
      end();
    };
  }
</script>

{#if ends.before && ends.after && ends.before !== ends.after}<p>{t("ends", ends)}</p>{/if}
<div {@attach show}></div>

<style>
  p { padding: 0.4rem 0.8rem; color: var(--warn); }
</style>
