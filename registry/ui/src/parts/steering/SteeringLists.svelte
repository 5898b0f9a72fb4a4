<script lang="ts">
  import Notice from "../Notice.svelte";
  import SteeringDialog from "./SteeringDialog.svelte";
  import SteeringList from "./SteeringList.svelte";
  import type { Row, Steering } from "./steering.svelte";
  import { t } from "./words";

  /** What is out of service and the weights, as far as they concern a page, and the dialog for all of its buttons. */
  const { steering, fits = () => true }: { steering: Steering; fits?: (row: Row) => boolean } = $props();

  const rows = $derived((steering.value?.rows ?? []).filter(fits));
</script>

{#if steering.problem}<Notice kind="warn" title={t("unknown")}>{steering.problem}</Notice>{/if}
<SteeringList {steering} title={t("outOfService")} rows={rows.filter((each) => each.Kind !== "weight")} />
<SteeringList {steering} title={t("weights")} rows={rows.filter((each) => each.Kind === "weight")} />
{#if steering.asked}<SteeringDialog {steering} />{/if}
