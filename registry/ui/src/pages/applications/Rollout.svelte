<script lang="ts">
  import { createSubscriber } from "svelte/reactivity";
  import { guard } from "../../lib/access/guard";
  import { duration } from "../../lib/shown";
  import { attempt } from "../../lib/toasts.svelte";
  import Confirm from "../../parts/Confirm.svelte";
  import Notice from "../../parts/Notice.svelte";
  import Approval from "./editing/Approval.svelte";
  import Evidence from "./Evidence.svelte";
  import { releaseAddress, steer, steeringDenial, type Rollout, type Verb } from "./releases";
  import { t } from "./words";

  /** A running rollout, with its evidence. */
  const { app, rollout, message }: { app: string; rollout: Rollout; message: string } = $props();

  const ticks = createSubscriber((update) => {
    const timer = setInterval(update, 1000);
    return () => clearInterval(timer);
  });

  // Only a rollout that has ended has no phase.
  const phase = $derived(rollout.Paused ? "paused" : (rollout.Phase as Exclude<Rollout["Phase"], "">));
  const hasBegun = $derived(rollout.Phase !== "approval");
  const number = $derived(String(rollout.Release));
  const leftS = $derived((ticks(), Math.max(0, (Date.parse(rollout.Until) - Date.now()) / 1000 || 0)));
  const verbs = $derived([rollout.Paused ? "resume" : "pause", ...(hasBegun ? (["promote"] as const) : []), "abort"] as const);

  let isReviewing = $state(false);
  let isAsking = $state(false);
  let reason = $state("");

  /** Only what gives the release to more instances without evidence needs a confirmation. */
  function press(wanted: Exclude<Verb, "approve">): void {
    if (wanted === "promote") [reason, isAsking] = ["", true];
    else void attempt(() => steer(wanted, rollout, ""), t(`${wanted}Done`, { number }));
  }
</script>

<section class="card" aria-label={t("rollout")}>
  <header>
    <h2>{t("rolloutOf", { number })}</h2>
    <span class={["pill", hasBegun && !rollout.Paused ? "accent" : "warn"]}>{t(phase)}</span>
    <span class="cut">{message}</span>
    <a href={releaseAddress(app, rollout.Release)}>{t("showChanges")}</a>
    <span class="row push">
      {#if !hasBegun}<button class="button main" onclick={() => (isReviewing = true)}>{t("review")}</button>{/if}
      <!-- The second half of a double click on Pause must not resume. -->
      {#each verbs as each}
        <button class={["button", { danger: each === "abort" }]} {@attach guard(steeringDenial(each, rollout))} onclick={(event) => event.detail < 2 && press(each)}>{t(each)}</button>
      {/each}
    </span>
  </header>
  <div class="inside stack">
    {#if rollout.Held}<Notice kind="warn" title={t("held")}>{rollout.Held}</Notice>{/if}
    <p>
      {#if hasBegun && rollout.Steps}<strong>{t("step", { step: rollout.Step, steps: rollout.Steps })}</strong>{/if}
      {#if rollout.Taken && rollout.Phase !== "confirming"}{t("ready", { ready: rollout.Ready, n: rollout.Taken })}{/if}
      {t(`${phase}About`, { time: duration(leftS), apps: rollout.Unapproved.join(", ") || t("hiddenApps") })}
    </p>
    {#if !rollout.Steps}<Notice kind="warn" title={t("noSteps")} />{/if}
    <Evidence {app} {rollout} />
  </div>
</section>
{#if isReviewing && !hasBegun}<Approval {app} {rollout} close={() => (isReviewing = false)} />{/if}
<Confirm bind:open={isAsking} title="{t('promote')}: {t('numbered', { number })}" action={t("promote")} danger={false} done={t("promoteDone", { number })} run={() => steer("promote", rollout, reason)}>
  <div class="stack">
    <p>{t("promoteAbout", { apps: rollout.Applications.join(", ") })}</p>
    <label class="field">{t("reason")}<input bind:value={reason} maxlength="500" /></label>
  </div>
</Confirm>

<style>
  section { border-color: var(--accent); }
  p { overflow-wrap: anywhere; }
</style>
