<script lang="ts">
  import { untrack } from "svelte";
  import { MediaQuery } from "svelte/reactivity";
  import type { Format } from "../../lib/value";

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

<div {@attach show}></div>
