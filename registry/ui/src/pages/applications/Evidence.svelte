<script lang="ts">
  import { router } from "../../lib/router.svelte";
  import type { Rollout } from "./releases";
  import { t } from "./words";

  /** The steps of a rollout, each with its instances. The servers list those with problems first. */
  const { app, rollout }: { app: string; rollout: Rollout } = $props();

  const LISTED_MAX = 5;
  const TONES = { stepPassed: "good", stepRunning: "accent", stepStopped: "bad", stepPromoted: "good", stepPending: "", stepSkipped: "" };

  const isRunning = $derived(rollout.State === "running");

  function stateOf(step: number): keyof typeof TONES {
    if (step < rollout.Step) return "stepPassed";
    if (step > rollout.Step || rollout.Unapproved.length) return isRunning ? "stepPending" : "stepSkipped";
    return isRunning ? "stepRunning" : rollout.State === "aborted" ? "stepStopped" : "stepPromoted";
  }

  function evidenceOf({ Error, Health, Follows, Running, Ready, HasChecks }: Rollout["Instances"][number]) {
    if (Error) return "rejectedIt";
    if (Health === "gone" || Health === "maintenance") return "hasLeft";
    if (Health !== "passing") return "checkFails";
    if (!Follows) return "watched";
    if (!Running) return isRunning ? "notYet" : "never";
    if (!Ready) return "unconfirmed";
    return HasChecks ? "confirmed" : "unchecked";
  }
</script>

<div class="steps">
  {#each { length: rollout.Steps }, at}
    {@const state = stateOf(at + 1)}
    {@const own = rollout.Instances.filter((each) => each.Step === at + 1)}
    <div class={["step", TONES[state]]} role="group" aria-label={t("stepNumber", { step: at + 1 })}>
      <p><strong>{t("stepNumber", { step: at + 1 })}</strong> <span class={["pill", TONES[state]]}>{t(state)}</span></p>
      <ul>
        {#each own.slice(0, LISTED_MAX) as each}
          {@const id = `${each.Node}/${each.Instance}`}
          <li class="row">
            <a href={router.to("services", each.Service, { instance: id, open: id })}>{each.Instance}</a>
            <span class="faint">{[each.Node, each.Profiles.join(", "), t(evidenceOf(each)), each.Failures && t("failures", { n: each.Failures })].filter(Boolean).join(" · ")}</span>
            {#if each.Error || each.Problem}<code class={each.Ready && !each.Failures ? "faint" : "problem"}>{each.Error || each.Problem}</code>{/if}
          </li>
        {/each}
        {#if own.length > LISTED_MAX}<li class="faint">{t("andMore", { n: own.length - LISTED_MAX })}</li>{/if}
      </ul>
    </div>
  {/each}
</div>
{#if rollout.Taken > rollout.Instances.length}<p class="faint">{t("unlisted", { n: rollout.Taken - rollout.Instances.length })}</p>{/if}
{#if rollout.Untried.length && rollout.State !== "aborted"}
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

<style>
  h3 { margin-bottom: 0.3rem; font-size: 1em; }
  li { gap: 0 0.5rem; overflow-wrap: anywhere; }
  .problem { color: var(--bad); }
  .steps { display: grid; gap: 0.3rem; }
  .step { display: flex; flex-wrap: wrap; gap: 0.2rem 1rem; padding: 0.2rem 0 0.2rem 0.75rem; border-left: 4px solid var(--line); }
  .step p { width: 11rem; }
  .step ul { flex: 1 1 16rem; }
  .step.good { border-color: var(--good); }
  .step.accent { border-color: var(--accent); }
  .step.bad { border-color: var(--bad); }
</style>
