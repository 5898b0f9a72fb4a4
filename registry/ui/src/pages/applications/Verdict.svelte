<script lang="ts">
  import { get } from "../../lib/api";
  import Evidence from "./Evidence.svelte";
  import { releaseAddress, type Release, type Rollout } from "./releases";
  import { t } from "./words";

  /** How the rollout of a release has ended, and why. */
  const { app, release }: { app: string; release: Release } = $props();

  const number = $derived(release.Number);
  const ended = $derived(get<Rollout>(`/v1/release/rollout/${number}`));
  const hasFailed = $derived(release.State === "aborted");
</script>

<section class={["card", { hasFailed }]} aria-label={t("lastRollout")}>
  <details class="inside" open={hasFailed}>
    <summary><h2>{t(hasFailed ? "wasRolledBack" : "rolledOut", { number: String(number) })}</h2>: {release.Reason}</summary>
    <div class="stack">
      <p class="row">{#if release.Message}<q>{release.Message}</q>{/if}<a href={releaseAddress(app, number)}>{t("showChanges")}</a></p>
      {#await ended then { value }}<Evidence {app} rollout={value} />{:catch problem}<p class="faint">{problem.message}</p>{/await}
    </div>
  </details>
</section>

<style>
  section { overflow-wrap: anywhere; }
  summary { cursor: pointer; }
  h2 { display: inline; }
  .stack { margin-top: 0.5rem; }
  .hasFailed { border-color: var(--bad); }
  .hasFailed h2 { color: var(--bad); }
</style>
