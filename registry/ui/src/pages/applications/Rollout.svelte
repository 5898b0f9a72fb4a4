<script lang="ts">
  import { untrack } from "svelte";
  import { createSubscriber } from "svelte/reactivity";
  import { guard } from "../../lib/access/guard";
  import { path } from "../../lib/api";
  import { Draft } from "../../lib/draft.svelte";
  import { router } from "../../lib/router.svelte";
  import { Seen } from "../../lib/seen.svelte";
  import { duration } from "../../lib/shown";
  import { Writer, type Write } from "../../lib/write.svelte";
  import Confirm from "../../parts/Confirm.svelte";
  import Notice from "../../parts/Notice.svelte";
  import WriteProblem from "../../parts/WriteProblem.svelte";
  import Gaps from "./Gaps.svelte";
  import { changeDenial, isPublished, rejectionDenial, rollbackDenial, rolloutOf, undoing, type Proposal, type Rollout } from "./releases";
  import State from "./State.svelte";
  import Steps from "./Steps.svelte";
  import { t } from "./words";

  /** A release that waits for approval, or is being rolled out. */
  const { rollout, propose }: { rollout: Rollout; propose: (proposal: Proposal) => void } = $props();

  const ticks = createSubscriber((update) => {
    const timer = setInterval(update, 1000);
    return () => clearInterval(timer);
  });

  const app = $derived(rollout.Application);
  const number = $derived(String(rollout.Release));
  const isWaiting = $derived(rollout.State === "waiting");
  const phase = $derived(isWaiting ? "waiting" : rollout.Paused ? "paused" : rollout.Phase || "starting");
  const leftS = $derived((ticks(), Math.max(0, (Date.parse(rollout.Until) - Date.now()) / 1000 || 0)));
  const toggle = $derived(rollout.Paused ? "resume" : "pause");

  let isPromoting = $state(false);
  const draft = untrack(() => new Draft(`promote/${app}/${number}`, { reason: "" }));

  const writer = new Writer();

  function pausing(): Write {
    const [verb, { Application, Release, Paused }] = [toggle, rollout];
    const read = async () => (await rolloutOf(Application)).value;
    return {
      // The request names no release, and must not stop or start another than the one that is shown.
      seen: new Seen(rollout, read, (_, now) => now.Release === Release),
      send: (send) => send("PUT", path(`/v1/release/${verb}`, Application)),
      isMade: async () => (await read()).Paused !== Paused,
    };
  }

  function promotion(): Write {
    const { Application, Release } = rollout;
    return {
      seen: null,
      send: (send) => send("PUT", path("/v1/release/promote", Application), { reason: draft.fields.reason || undefined, release: Release }),
      isMade: async () => isPublished((await rolloutOf(Application, Release)).value.State),
    };
  }

  const takeBack = () => propose(undoing(app, rollout.Release, isWaiting));
</script>

<section class="card" aria-label={t("rollout")}>
  <header>
    <h2>{t("numbered", { number })}</h2>
    <State of={rollout} />
    <span class="cut">{rollout.Message}</span>
    <span class="row push">
      <button class={["button", { main: rollout.MayApprove }]} onclick={() => router.filter("release", number)}>{t(isWaiting ? "review" : "showChanges")}</button>
      {#if !isWaiting}
        <button class="button" {@attach guard(rollbackDenial(app))} onclick={() => writer.run(pausing())}>{t(toggle)}</button>
        <button class="button" {@attach guard(changeDenial(app))} onclick={() => (isPromoting = true)}>{t("promote")}</button>
      {/if}
      <button class="button danger" {@attach guard(isWaiting ? rejectionDenial(app) : rollbackDenial(app))} onclick={takeBack}>{t(isWaiting ? "reject" : "rollBack")}</button>
    </span>
  </header>
  <div class="inside stack">
    <WriteProblem {writer} />
    {#if rollout.Held}<Notice kind="warn" title={t("held")}>{rollout.Held}</Notice>{/if}
    <p>
      {#if isWaiting && rollout.RequestedBy}<strong>{t("requestedBy", { name: rollout.RequestedBy })}</strong>{/if}
      {t(`${phase}About`, { time: duration(leftS) })}
    </p>
    <Steps {rollout} />
    <Gaps gaps={rollout.Gaps} />
  </div>
</section>
<Confirm bind:open={isPromoting} title="{t('promote')}: {t('numbered', { number })}" action={t("promote")} danger={false} {draft} write={promotion}>
  <div class="stack">
    <p>{t("promoteAbout", { app })}</p>
    <label class="field">{t("reason")}<input bind:value={draft.fields.reason} maxlength="500" /></label>
  </div>
</Confirm>

<style>
  section { border-color: var(--accent); }
  p { overflow-wrap: anywhere; }
</style>
