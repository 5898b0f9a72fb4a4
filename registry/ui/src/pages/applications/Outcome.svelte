<script lang="ts">
  import { router } from "../../lib/router.svelte";
  import Gaps from "./Gaps.svelte";
  import { isPublished, type Rollout } from "./releases";
  import { TONES } from "./State.svelte";
  import Steps from "./Steps.svelte";
  import { t } from "./words";

  /** What became of a release. The instances may have failed since, so it also gets their present health. */
  const { rollout, label, healthy, total }: { rollout: Rollout; label: string; healthy: number; total: number } = $props();

  const number = $derived(String(rollout.Release));
  const outcome = $derived(rollout.State as Exclude<Rollout["State"], "waiting" | "running">);
  const isFailing = $derived(isPublished(outcome) && healthy < total);
  const tone = $derived(isFailing && !healthy ? "bad" : isFailing ? "warn" : TONES[outcome]);
</script>

<section class={["card", tone]} aria-label={label}>
  <details class="inside" open={Boolean(tone)}>
    <summary><h2>{t(rollout.Rejected ? "rejectedTitle" : `${outcome}Title`, { number })}{#if isFailing}{t("butFailing", { n: total - healthy, total })}{/if}</h2></summary>
    <div class="stack">
      {#if outcome === "untried" || outcome === "unconfirmed" || outcome === "failed"}<p>{t(`${outcome}About`)}</p>{/if}
      {#if rollout.ApprovedBy}<p>{t("approvedBy", { name: rollout.ApprovedBy })}</p>{/if}
      {#if rollout.RejectedBy}<p>{t("rejectedBy", { name: rollout.RejectedBy })}</p>{/if}
      {#if rollout.Reason}<p class="reason"><span class="faint">{t("recorded")}</span> {rollout.Reason}</p>{/if}
      {#if rollout.Phase === "returning"}<p>{t("returningAbout")}</p>{/if}
      {#if rollout.Phase === "baking"}<p>{t("stillWatched")}</p>{/if}
      {#if outcome !== "untried"}<Steps {rollout} />{/if}
      {#if isPublished(outcome)}<Gaps gaps={rollout.Gaps} />{/if}
      <p class="row">{#if rollout.Message}<q>{rollout.Message}</q>{/if}<button class="button" onclick={() => router.filter("release", number)}>{t("showChanges")}</button></p>
    </div>
  </details>
</section>

<style>
  section { overflow-wrap: anywhere; }
  summary { cursor: pointer; }
  h2 { display: inline; }
  .stack { gap: 0.7rem; margin-top: 0.5rem; }
  .reason { white-space: pre-wrap; }
  .bad { border-color: var(--bad); }
  .bad h2 { color: var(--bad); }
  .warn { border-color: var(--warn); }
  .warn h2 { color: var(--warn); }
</style>
