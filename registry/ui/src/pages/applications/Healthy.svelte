<script lang="ts">
  import { t } from "./words";

  /** `healthy` includes the instances with a warning. */
  const { healthy, warning, total }: { healthy: number; warning: number; total: number } = $props();
</script>

<span class={["pill", healthy === total && !warning ? "good" : 2 * healthy > total ? "warn" : "bad"]}>{t("healthy", { healthy, total })}</span>
