<script lang="ts">
  import { createSubscriber } from "svelte/reactivity";
  import { guard } from "../../lib/access/guard";
  import { router } from "../../lib/router.svelte";
  import { duration } from "../../lib/shown";
  import Confirm from "../../parts/Confirm.svelte";
  import Notice from "../../parts/Notice.svelte";
  import { approvable, releaseAddress, steer, steeringDenial, type Rollout, type Verb } from "./releases";
  import { t } from "./words";

  /** A running rollout, with its evidence. The servers list instances with problems first. */
  const { app, rollout, message }: { app: string; rollout: Rollout; message: string } = $props();

  const LISTED_MAX = 5;

  const ticks = createSubscriber((update) => {
    const timer = setInterval(update, 1000);
    return () => clearInterval(timer);
  });

  // Only a rollout that has ended has no phase.
  const phase = $derived(rollout.Paused ? "paused" : (rollout.Phase as Exclude<Rollout["Phase"], "">));
  const hasBegun = $derived(rollout.Phase !== "approval");
  const number = $derived(String(rollout.Release));
  const leftS = $derived((ticks(), Math.max(0, (Date.parse(rollout.Until) - Date.now()) / 1000 || 0)));
  const listed = $derived(rollout.Instances.slice(0, LISTED_MAX));
  const verbs = $derived<Verb[]>([rollout.Paused ? "resume" : "pause", hasBegun ? "promote" : "approve", "abort"]);

  function evidenceOf({ Health, Follows, Running, Ready, HasChecks }: Rollout["Instances"][number]) {
    if (Health === "gone" || Health === "maintenance") return "hasLeft";
    if (!Follows) return "watched";
    if (!Running) return "notYet";
    if (!Ready) return "unconfirmed";
    return HasChecks ? "confirmed" : "unchecked";
  }

  let verb = $state<Verb>("abort");
  let isAsking = $state(false);
  let reason = $state("");

  function ask(wanted: Verb): void {
    [verb, reason, isAsking] = [wanted, "", true];
  }
</script>

<section class="card" aria-label={t("rollout")}>
  <header>
    <h2>{t("rolloutOf", { number })}</h2>
    <span class={["pill", hasBegun && !rollout.Paused ? "accent" : "warn"]}>{t(phase)}</span>
    <span class="cut">{message}</span>
    <span class="row push">
      <a class="button bare" href={releaseAddress(app, rollout.Release)}>{t("showChanges")}</a>
      {#each verbs as each}
        <button class={["button", { danger: each === "abort" }]} {@attach guard(steeringDenial(each, rollout))} onclick={() => ask(each)}>{t(each)}</button>
      {/each}
    </span>
  </header>
  <div class="inside stack">
    {#if rollout.Held}<Notice kind="warn" title={t("held")}>{rollout.Held}</Notice>{/if}
    <div>
      <p>
        {#if hasBegun}<strong>{t("step", { step: rollout.Step, steps: rollout.Steps })}</strong>{/if}
        {t(`${phase}About`, { time: duration(leftS), apps: rollout.Unapproved.join(", ") })}
      </p>
      {#if hasBegun}
        <div class="steps" aria-hidden="true">{#each { length: rollout.Steps }, at}<span class={{ reached: at < rollout.Step }}></span>{/each}</div>
      {/if}
    </div>
    {#if rollout.Taken}
      <div>
        <h3>{t("ready", { ready: rollout.Ready, n: rollout.Taken })}</h3>
        <ul>
          {#each listed as each}
            {@const id = `${each.Node}/${each.Instance}`}
            <li class="row">
              <a href={router.to("services", each.Service, { instance: id, open: id })}>{each.Instance}</a>
              <span class="faint">{[each.Node, each.Profiles.join(", "), t(evidenceOf(each)), each.Failures && t("failures", { n: each.Failures })].filter(Boolean).join(" · ")}</span>
              {#if each.Error || each.Problem}<code class={each.Ready ? "faint" : "problem"}>{each.Error || each.Problem}</code>{/if}
            </li>
          {/each}
          {#if rollout.Taken > listed.length}<li class="faint">{t("andMore", { n: rollout.Taken - listed.length })}</li>{/if}
        </ul>
      </div>
    {/if}
    {#if rollout.Untried.length}
      <div>
        <h3>{t("untried")}</h3>
        <ul>
          {#each rollout.Untried.toSorted((a, b) => Number(b.Application === app) - Number(a.Application === app)).slice(0, LISTED_MAX) as { Application, Count, Reason }}
            <li>{Count ? t("instancesOf", { n: Count, app: Application }) : `${Application}:`} <span class="faint">{Reason}</span></li>
          {/each}
          {#if rollout.Untried.length > LISTED_MAX}<li class="faint">{t("andMore", { n: rollout.Untried.length - LISTED_MAX })}</li>{/if}
        </ul>
      </div>
    {/if}
  </div>
</section>
<Confirm bind:open={isAsking} title="{t(verb)}: {t('numbered', { number })}" action={t(verb)} danger={verb === "abort"} done={t(`${verb}Done`, { number })} run={() => steer(verb, rollout, reason)}>
  <div class="stack">
    <p>{t(`${verb}About`, { apps: (verb === "approve" ? approvable(rollout) : rollout.Applications).join(", ") })}</p>
    <label class="field">{t("reason")}<input bind:value={reason} maxlength="500" /></label>
  </div>
</Confirm>

<style>
  section { border-color: var(--accent); }
  h3 { margin-bottom: 0.3rem; font-size: 1em; }
  p, li { overflow-wrap: anywhere; }
  .problem { color: var(--bad); }
  .steps { display: flex; gap: 0.3rem; margin-top: 0.5rem; }
  .steps span { flex: 1; height: 0.45rem; border-radius: 99px; background: var(--line); }
  .steps .reached { background: var(--accent); }
</style>
