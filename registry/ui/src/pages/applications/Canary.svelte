<script lang="ts">
  import { createSubscriber } from "svelte/reactivity";
  import { guard } from "../../lib/access/guard";
  import { HEALTHS, type Health } from "../../lib/health";
  import { router } from "../../lib/router.svelte";
  import { duration } from "../../lib/shown";
  import Confirm from "../../parts/Confirm.svelte";
  import HealthBadge from "../../parts/HealthBadge.svelte";
  import { denialOf, endCanary, releaseAddress, type Canary, type Report } from "./releases";
  import { t } from "./words";

  /** A running canary. `reports` are those of all instances of the application. */
  const { app, canary, message, reports }: { app: string; canary: Canary; message: string; reports: Report[] } = $props();

  const LISTED_MAX = 5;
  const UNITS_S: Record<string, number> = { h: 3600, m: 60, s: 1, ms: 0.001 };
  const TONES = { waiting: "", baking: "accent", failing: "bad" };

  const ticks = createSubscriber((update) => {
    const timer = setInterval(update, 1000);
    return () => clearInterval(timer);
  });

  // Only a canary that has ended has no phase.
  const phase = $derived(canary.Phase as Exclude<Canary["Phase"], "">);
  const number = $derived(String(canary.Release));
  const bakeS = $derived([...canary.Bake.matchAll(/([\d.]+)(ms|h|m|s)/g)].reduce((sum, [, count, unit]) => sum + Number(count) * UNITS_S[unit!]!, 0));
  const leftS = $derived((ticks(), Math.max(0, (Date.parse(canary.Until) - Date.now()) / 1000 || 0)));
  /** The other instances of other applications are only counted. */
  const others = $derived(canary.Applications.join("/") === app ? reports.filter((each) => !each.Canary) : []);
  const sides = $derived([
    { title: t("canarySide", { n: canary.Chosen }), of: canary.Instances, note: t("ready", { ready: canary.Ready, n: canary.Chosen }) },
    { title: t("otherSide", { n: canary.Others }), of: others, note: t("failures", { n: canary.OtherFailures }) },
  ]);
  const listed = $derived(canary.Instances.toSorted((a, b) => b.Failures - a.Failures || Number(a.Running) - Number(b.Running)).slice(0, LISTED_MAX));
  const denial = $derived(denialOf(canary.Applications));

  const countOf = (instances: { Health?: string }[], health: Health) => instances.filter((each) => each.Health === health).length;

  let verb = $state<"promote" | "abort">("abort");
  let isAsking = $state(false);
  let reason = $state("");

  function ask(wanted: typeof verb): void {
    [verb, reason, isAsking] = [wanted, "", true];
  }
</script>

<section class="card" aria-label={t("canary")}>
  <header>
    <h2>{t("canaryOf", { number })}</h2>
    <span class={["pill", TONES[phase]]}>{t(phase)}</span>
    <span class="cut">{message}</span>
    <span class="row push">
      <a class="button bare" href={releaseAddress(app, canary.Release)}>{t("showChanges")}</a>
      <button class="button danger" {@attach guard(denial)} onclick={() => ask("abort")}>{t("abort")}</button>
      <button class="button" {@attach guard(denial)} onclick={() => ask("promote")}>{t("promote")}</button>
    </span>
  </header>
  <div class="inside stack">
    <div>
      <p>{t(`${phase}About`, { time: duration(leftS) })}</p>
      <progress aria-label={t("baking")} max={bakeS} value={phase === "baking" ? Math.max(0, bakeS - leftS) : 0}></progress>
    </div>
    <div class="columns">
      {#each sides as { title, of, note }}
        <div>
          <h3>{title}</h3>
          <p class="row">
            {#each HEALTHS as health (health)}{@const count = countOf(of, health)}{#if count}<HealthBadge {health} {count} />{/if}{/each}
            <span class="faint">{note}</span>
          </p>
        </div>
      {/each}
    </div>
    <ul>
      {#each listed as each}
        {@const id = `${each.Node}/${each.Instance}`}
        <li class="row">
          <a href={router.to("services", each.Service, { instance: id, open: id })}>{each.Instance}</a>
          <span class="faint">{each.Node} · {t(each.Running ? "runsIt" : "notYet")}{#if each.Failures}{" · "}{t("failures", { n: each.Failures })}{/if}</span>
          {#if each.Error || each.Problem}<code class="problem">{each.Error || each.Problem}</code>{/if}
        </li>
      {/each}
      {#if canary.Chosen > listed.length}<li class="faint">{t("andMore", { n: canary.Chosen - listed.length })}</li>{/if}
    </ul>
  </div>
</section>
<Confirm bind:open={isAsking} title="{t(verb)}: {t('numbered', { number })}" action={t(verb)} danger={verb === "abort"} done={t(`${verb}Done`, { number })} run={() => endCanary(verb, canary.Release, reason)}>
  <div class="stack">
    <p>{t(`${verb}About`, { apps: canary.Applications.join(", ") })}</p>
    <label class="field">{t("reason")}<input bind:value={reason} maxlength="500" /></label>
  </div>
</Confirm>

<style>
  section { border-color: var(--accent); }
  h3 { margin-bottom: 0.3rem; font-size: 1em; }
  p, li { overflow-wrap: anywhere; }
  .problem { color: var(--bad); }
  progress { display: block; width: 100%; height: 0.45rem; margin-top: 0.5rem; appearance: none; border: 0; border-radius: 99px; overflow: hidden; background: var(--line); }
  progress::-webkit-progress-bar { background: none; }
  progress::-webkit-progress-value { background: var(--accent); }
  progress::-moz-progress-bar { background: var(--accent); }
</style>
