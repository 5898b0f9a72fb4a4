<script lang="ts">
  import Notice from "../../parts/Notice.svelte";
  import type { Rollout } from "./releases";
  import { t } from "./words";

  /** What a rollout cannot try. */
  const { gaps }: { gaps: Rollout["Gaps"] } = $props();
</script>

{#if gaps.length}
  <Notice kind="warn" title={t("gaps")}>
    {#each gaps as { Count, Reason }}<p>{#if Count}{t("instanceCount", { n: Count })}{" "}{/if}{Reason}</p>{/each}
  </Notice>
{/if}
