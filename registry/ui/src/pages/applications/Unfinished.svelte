<script lang="ts">
  import { Reloaded } from "../../lib/reloaded.svelte";
  import { router } from "../../lib/router.svelte";
  import { DAY_MS } from "../timeline/durations";
  import { Feed } from "../timeline/feed.svelte";
  import { rolloutOf, type Application } from "./releases";
  import State from "./State.svelte";
  import { getUnfinished } from "./unfinished.svelte";
  import { t } from "./words";

  /** For the overview: the releases that wait for approval or are being rolled out. */

  const LISTED_MAX = 5;

  const unfinished = getUnfinished();
  const mayApprove = (app: Application) => Number(app.Rollout?.MayApprove);
  const all = $derived(unfinished.value?.toSorted((a, b) => mayApprove(b) - mayApprove(a)) ?? []);
  const listed = new Reloaded(async () => ({ value: await Promise.all(all.slice(0, LISTED_MAX).map(async (app) => (await rolloutOf(app.Name)).value)) }));
  const events = new Feed(() => ({ rangeMs: DAY_MS, kind: "release" }), { limit: 1 });

  $effect(() => {
    void events.entries.at(-1);
    unfinished.reload();
  });
  $effect(() => {
    void unfinished.value;
    listed.reload();
  });
</script>

{#if listed.value?.length}
  <section class="card" aria-label={t("rollouts")}>
    <header><h2>{t("rollouts")}</h2>{#if all.length > LISTED_MAX}<a class="push small" href={router.to("applications")}>{t("andMore", { n: all.length - LISTED_MAX })}</a>{/if}</header>
    <ul>
      {#each listed.value as rollout (rollout.Application)}
        {const step = $derived(rollout.Steps.findIndex((each) => each.State === "current") + 1)}
        <li class="row">
          <a href={router.to("applications", rollout.Application)}><strong>{rollout.Application} #{rollout.Release}</strong></a>
          <State of={rollout} />
          <span>{rollout.Message}</span>
          <span class="faint">{#if step}{t("step", { step, steps: rollout.Steps.length })}{:else if rollout.RequestedBy}{t("requestedBy", { name: rollout.RequestedBy })}{/if}</span>
          {#if rollout.MayApprove}<a class="button main push" href={router.to("applications", rollout.Application, { release: String(rollout.Release) })}>{t("review")}</a>{/if}
        </li>
      {/each}
    </ul>
  </section>
{/if}

<style>
  ul { padding: 0.35rem 0; }
  li { gap: 0.2rem 0.75rem; padding: 0.35rem 1rem; overflow-wrap: anywhere; }
</style>
