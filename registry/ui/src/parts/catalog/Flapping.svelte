<script lang="ts">
  import type { Past } from "../../lib/capacity";
  import { t } from "./words";

  const { past }: { past: Past | undefined } = $props();
</script>

{#if past?.Flapping}<span class="pill" title={t("flappingAbout")}>{t("flapping")}</span>{/if}

<style>
  .pill { flex: none; color: var(--warn); background: var(--warn-bg); }
</style>
