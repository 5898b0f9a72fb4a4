<script lang="ts">
  import { bytes } from "../../lib/shown";
  import { bytesOf, formatOf, textOf } from "../../lib/value";
  import { words } from "../../lib/words";
  import Difference from "../../parts/code/Difference.svelte";
  import type { Entry } from "./store";
  import { t } from "./words";

  type Version = Pick<Entry, "Value" | "Flags">;

  /** Shows all that differs between two versions of a key. Without `before`, the key did not exist. */
  const { name, before, after, label }: { name: string; before?: Version | null; after: Version; label: string } = $props();

  const own = words(
    { same: "Both versions have the same value", binary: "The values differ: {before} → {after}", text: "text, {size}" },
    { same: "两个版本的值相同", binary: "值不同：{before} → {after}", text: "文本，{size}" },
  );

  function contentOf(version?: Version | null) {
    const value = bytesOf(version?.Value ?? null);
    const [text, size] = [textOf(value), bytes(value.length)];
    return { text, about: text === null ? t("binary", { size }) : own("text", { size }) };
  }

  const old = $derived(contentOf(before));
  const now = $derived(contentOf(after));
  const flags = $derived({ before: String(before?.Flags ?? 0), after: String(after.Flags) });
</script>

<div>
  {#if flags.before !== flags.after}<p class="warn">{t("flagsChange", flags)}</p>{/if}
  {#if (before?.Value ?? "") === (after.Value ?? "")}<p class="faint">{own("same")}</p>
  {:else if old.text === null || now.text === null}<p class="faint">{own("binary", { before: old.about, after: now.about })}</p>
  {:else}<Difference before={old.text} after={now.text} format={formatOf(name, now.text)} {label} />{/if}
</div>

<style>
  p { padding: 0.4rem 0.8rem; }
  .warn { color: var(--warn); }
</style>
