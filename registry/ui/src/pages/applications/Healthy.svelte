<script lang="ts">
  import { ofService } from "../../lib/health";
  import { t } from "./words";

  /** `healthy` includes the instances with a warning. */
  const { healthy, warning, total }: { healthy: number; warning: number; total: number } = $props();

  const health = $derived(ofService(healthy < total ? "critical" : warning ? "warning" : "passing", healthy, total));
</script>

<span class={["pill", health === "passing" ? "good" : health === "warning" ? "warn" : "bad"]}>{t("healthy", { healthy, total })}</span>
