<script lang="ts">
  import type { Seen } from "../../lib/seen.svelte";
  import { words } from "../../lib/words";
  import Notice from "../../parts/Notice.svelte";
  import Comparison from "./Comparison.svelte";
  import type { Entry } from "./store";

  /** Shows how someone else has changed a key while a dialog was open. */
  const { seen }: { seen: Seen<Entry | null> } = $props();

  const own = words(
    { changed: "Someone else has saved this key", gone: "Someone else has deleted this key" },
    { changed: "其他人保存了该键", gone: "其他人删除了该键" },
  );
</script>

{#if seen.earlier !== undefined}
  <Notice kind="warn" title={own(seen.value ? "changed" : "gone")} />
  {#if seen.value}<Comparison name={seen.value.Key} before={seen.earlier} after={seen.value} label={own("changed")} />{/if}
{/if}
