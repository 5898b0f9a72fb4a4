<script lang="ts">
  import { router } from "../../lib/router.svelte";
  import { isPublished, type Rollout } from "./releases";
  import { t } from "./words";

  /** The steps of a rollout, each with its share, progress and instances. The servers list instances with problems first. */
  const { rollout }: { rollout: Rollout } = $props();

  const LISTED_MAX = 5;
  const TONES = { stepPassed: "good", stepRunning: "accent", stepStopped: "warn", stepFailed: "bad", stepPending: "" };

  const isUnfinished = $derived(rollout.State === "running" || rollout.State === "waiting");
  const sum = (steps: Rollout["Steps"]) => steps.reduce((count, each) => count + each.Count, 0);

  function detailsOf(step: Rollout["Steps"][number], at: number) {
    const before = sum(rollout.Steps.slice(0, at));
    const own = rollout.Instances.filter((each) => each.Step === step.Step);
    const ready = rollout.Instances.length >= rollout.Taken ? own.filter((each) => each.Ready).length : Math.max(0, rollout.Ready - before);
    const share = step.Count ? Math.ceil((100 * (before + step.Count)) / sum(rollout.Steps)) : 100;
    return { ...step, own, share, ready: Math.min(ready, step.Count), hasBegun: step.State === "current" || (step.State === "done" && before < rollout.Taken) };
  }

  /** After the end, a step that has not begun will never run. */
  const steps = $derived(rollout.Steps.map(detailsOf).filter((each) => isUnfinished || each.hasBegun));

  function stateOf({ State }: Rollout["Steps"][number]): keyof typeof TONES {
    if (State === "current") return isUnfinished ? "stepRunning" : rollout.State === "failed" ? "stepFailed" : "stepStopped";
    return State === "done" ? "stepPassed" : "stepPending";
  }

  function evidenceOf({ Health, Follows, State, Ready, HasChecks }: Rollout["Instances"][number]) {
    if (State === "rejected") return "rejectedIt";
    if (Health === "gone" || Health === "maintenance") return "hasLeft";
    if (Health === "critical") return "checkFails";
    if (!State) return !Follows ? "watched" : isUnfinished ? "notYet" : "never";
    if (!Ready) return `${State}Pending` as const;
    return HasChecks ? (`${State}Passed` as const) : (`${State}Unchecked` as const);
  }
</script>

{#each steps as step, at (step.Step)}
  {const state = $derived(stateOf(step))}
  <div class={["step", TONES[state]]} role="group" aria-label={t("stepNumber", { step: at + 1 })}>
    <div class="progress">
      <p class="row">
        <strong>{t("stepNumber", { step: at + 1 })}</strong>
        <span title={t("shareAbout")}>{step.share}%</span>
        {#if !isPublished(rollout.State)}<span class={["pill push", TONES[state]]}>{t(state)}</span>{/if}
      </p>
      <div class="bar" aria-hidden="true"><div style:width="{step.Count ? (100 * step.ready) / step.Count : step.State === "pending" ? 0 : 100}%"></div></div>
      <p class="faint small">{#if step.Name.includes(":")}{step.Name}{" · "}{/if}{t(!step.Count ? "allReaders" : step.State === "pending" ? "adds" : "ready", { ready: step.ready, n: step.Count })}</p>
    </div>
    <ul>
      {#each step.own.slice(0, LISTED_MAX) as each}
        {const id = $derived(`${each.Node}/${each.Instance}`)}
        <li class="row">
          <a href={router.to("services", each.Service, { instance: id, open: id })}>{each.Instance}</a>
          <span class="faint">{[each.Node, each.Profiles.join(", "), t(evidenceOf(each))].filter(Boolean).join(" · ")}</span>
          {#if each.Error || each.Problem}<pre class={each.Ready ? "faint" : "problem"}>{each.Error || each.Problem}</pre>{/if}
        </li>
      {/each}
      {#if step.own.length > LISTED_MAX}<li class="faint">{t("andMore", { n: step.own.length - LISTED_MAX })}</li>{/if}
    </ul>
  </div>
{/each}

<style>
  li { gap: 0 0.5rem; overflow-wrap: anywhere; }
  pre { width: 100%; }
  .problem { color: var(--bad); }
  .step { --tone: var(--faint); display: flex; flex-wrap: wrap; gap: 0.2rem 1.5rem; }
  .step.good { --tone: var(--good); }
  .step.accent { --tone: var(--accent); }
  .step.warn { --tone: var(--warn); }
  .step.bad { --tone: var(--bad); }
  .progress { display: grid; gap: 0.3rem; align-content: start; width: 15rem; }
  .bar { height: 6px; overflow: hidden; border-radius: 3px; background: var(--line); }
  .bar div { height: 100%; background: var(--tone); }
  ul { flex: 1 1 16rem; min-width: 0; }
</style>
