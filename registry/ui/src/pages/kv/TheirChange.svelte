<script lang="ts">
  import type { Seen } from "../../lib/seen.svelte";
  import { bytes } from "../../lib/shown";
  import { bytesOf, textOf } from "../../lib/value";
  import { words } from "../../lib/words";
  import Notice from "../../parts/Notice.svelte";
  import Difference from "../../parts/code/Difference.svelte";
  import type { Entry } from "./store";
  import { t } from "./words";

  /** Shows how someone else has changed a key while a dialog was open. */
  const { seen }: { seen: Seen<Entry | null> } = $props();

  const own = words(
    { changed: "Someone else has saved this key", gone: "Someone else has deleted this key" },
    { changed: "其他人保存了该键", gone: "其他人删除了该键" },
  );

  function shown(entry: Entry | null): string {
    const value = bytesOf(entry?.Value ?? null);
    return textOf(value) ?? t("binary", { size: bytes(value.length) });
  }
</script>

{#if seen.earlier !== undefined}
  <Notice kind="warn" title={own(seen.value ? "changed" : "gone")} />
  {#if seen.value}<Difference before={shown(seen.earlier)} after={shown(seen.value)} format="plain" label={own("changed")} />{/if}
{/if}
