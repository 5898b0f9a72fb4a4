<script lang="ts">
  import { agent } from "../../lib/agent.svelte";
  import Notice from "../../parts/Notice.svelte";
  import type { Feed } from "./feed.svelte";
  import { t } from "./words";

  /** Says why a feed has no entries, or may lack some. Shows nothing otherwise. */
  const { feed }: { feed: Feed } = $props();
</script>

{#if !agent.hasTimeline}
  <div><Notice kind="warn" title={t("off")}>{t("offAbout")}</Notice></div>
{:else if feed.problem}
  <div><Notice kind="warn" title={t("failed")}>{feed.problem}</Notice></div>
{/if}

<style>
  div { padding: 0.7rem; }
</style>
