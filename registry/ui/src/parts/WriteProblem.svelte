<script lang="ts">
  import { problemText } from "../lib/refusals";
  import type { Writer } from "../lib/write.svelte";
  import Notice from "./Notice.svelte";

  /** Says why the last write is not done. `refused` is the title for a refusal. */
  const { writer, refused = "" }: { writer: Writer; refused?: string } = $props();

  const title = $derived(writer.advice || refused);
  const reason = $derived(writer.error === undefined ? "" : problemText(writer.error));
</script>

{#if writer.setback && title && reason}
  <Notice kind="bad" {title}>{reason}</Notice>
{:else if writer.setback}
  <Notice kind={reason ? "bad" : "warn"} title={reason || title} />
{/if}
