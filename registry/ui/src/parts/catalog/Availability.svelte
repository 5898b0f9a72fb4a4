<script lang="ts">
  import { language } from "../../lib/words";
  import { t } from "./words";

  /** The available share of the last day. It is rounded down, so that no failure looks like 100%. */
  const { share, isLabelled = false }: { share: number | null | undefined; isLabelled?: boolean } = $props();

  const percent = (value: number) =>
    (Math.floor(value * 10_000) / 10_000).toLocaleString(language, { style: "percent", maximumFractionDigits: 2 });
</script>

{#if typeof share === "number"}
  <span class={share < 1 ? "lowered" : "faint"} title={t("availabilityAbout")}>
    {isLabelled ? t("available", { percent: percent(share) }) : percent(share)}
  </span>
{/if}

<style>
  span { font-variant-numeric: tabular-nums; white-space: nowrap; }
  .lowered { color: var(--text); font-weight: 550; }
</style>
