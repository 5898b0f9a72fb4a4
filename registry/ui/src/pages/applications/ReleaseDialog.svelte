<script lang="ts">
  import { untrack } from "svelte";
  import { get, path } from "../../lib/api";
  import { Draft } from "../../lib/draft.svelte";
  import { problemText } from "../../lib/refusals";
  import { Reloaded } from "../../lib/reloaded.svelte";
  import { router } from "../../lib/router.svelte";
  import { moment } from "../../lib/shown";
  import { say } from "../../lib/toasts.svelte";
  import { Writer } from "../../lib/write.svelte";
  import Dialog from "../../parts/Dialog.svelte";
  import Notice from "../../parts/Notice.svelte";
  import WriteProblem from "../../parts/WriteProblem.svelte";
  import { nameOf } from "../timeline/entries";
  import Changes from "./Changes.svelte";
  import { difference, rolloutOf, type Release } from "./releases";
  import State from "./State.svelte";
  import { t } from "./words";

  /** One release with its changes, for `app` or with "" for all. It is also the review before an approval. */
  const { app, number, news, onApproved }: {
    app: string;
    number: string;
    /** Changes whenever the state of a release may have changed. */
    news: unknown;
    onApproved: () => void;
  } = $props();

  const LISTED_MAX = 20;

  const { fields, drop } = untrack(() => new Draft(`approve/${number}`, { comment: "" }));

  const close = () => router.filter("release", "");

  const shownNumber = untrack(() => number);
  const read = () => get<Release>(path("/v1/release/state", shownNumber));
  const writer = new Writer();

  const stored = new Reloaded(read);
  $effect(() => (void news, untrack(stored.reload)));
  const release = $derived(stored.value);
  const waiting = $derived(release?.Applications.filter((each) => each.State === "waiting") ?? []);
  /** The review is loaded again only if this changes, so that other news does not move what the user reads. */
  const subject = $derived(release && JSON.stringify(waiting.map((each) => [each.Application, each.MayApprove])));

  let hasWaited = $state(false);
  $effect(() => void (waiting.length && (hasWaited = true)));

  /** An approval covers several applications, so a review shows the changes of all of them. */
  async function load(release: Release) {
    const only = !waiting.length && release.Applications.some((each) => each.Application === app) ? app : "";
    const approvable = waiting.filter((each) => each.MayApprove).map((each) => each.Application);
    const rollouts = await Promise.all(waiting.slice(0, LISTED_MAX).map(async (each) => (await rolloutOf(each.Application, release.Number)).value));
    return { rollouts, approvable, changes: difference(release.Number, only) };
  }
  const loaded = $derived(subject ? untrack(() => load(release!)) : undefined);

  function approve(apps: string[]): void {
    void writer.run({
      seen: null,
      send: (send) => send("PUT", path("/v1/release/approve", shownNumber), { reason: fields.comment || undefined }),
      isMade: async () => (await read()).value.Applications.every((each) => !apps.includes(each.Application) || each.ApprovedBy),
      done() {
        say(t("approved", { number: shownNumber }));
        drop();
        onApproved();
        close();
      },
    });
  }
</script>

<Dialog wide title={t("numbered", { number })} isBusy={writer.isRunning} bind:open={() => true, (isOpen) => isOpen || close()}>
  {#if stored.problem}<Notice kind="bad" title={t("failed")}>{stored.problem}</Notice>{/if}
  {#if release && loaded}
    {#await loaded then { rollouts, approvable, changes }}
      {const requester = $derived(rollouts.find((each) => each.RequestedBy)?.RequestedBy)}
      <div class="stack">
        <WriteProblem {writer} />
        {#if hasWaited && !waiting.length}<Notice kind="warn" title={t("waitsNoLonger")} />{/if}
        <div>
          <p><strong>{release.Message || t("noMessage")}</strong></p>
          {#if requester}<p>{t("requestedBy", { name: requester })}</p>{/if}
          <p class="faint">{[moment(Date.parse(release.Time)), !requester && nameOf(release.Author ?? undefined), release.Repository, release.Commit && t("commit", { commit: release.Commit })].filter(Boolean).join(" · ")}</p>
        </div>
        <ul>
          {#each release.Applications.slice(0, LISTED_MAX) as each (each.Application)}
            {const rollout = $derived(rollouts.find(({ Application }) => Application === each.Application))}
            <li class="row">
              <a href={router.to("applications", each.Application)}>{each.Application}</a>
              <State of={each} />
              {#if each.ApprovedBy}{t("approvedBy", { name: each.ApprovedBy })}{/if}
              {#if each.RejectedBy}{t("rejectedBy", { name: each.RejectedBy })}{/if}
              {#if each.Removed}<span class="pill bad">{t("removesIt")}</span>{/if}
              {#if rollout?.Steps.length}
                {t("inSteps", { n: rollout.Steps.length, counts: rollout.Steps.map((step) => step.Count).join(" + "), bake: rollout.Terms?.Bake ?? "?" })}
              {:else if rollout}
                {t("atOnce")}
              {/if}
              <span class="faint">{each.Reason}</span>
            </li>
          {/each}
          {#if release.Applications.length > LISTED_MAX}<li class="faint">{t("andMore", { n: release.Applications.length - LISTED_MAX })}</li>{/if}
        </ul>
        {#if rollouts.length && !approvable.length}<Notice kind="warn" icon="shield" title={t("mayNotApprove", { app: rollouts[0]?.Application ?? "" })} />{/if}
        {#await changes then found}
          <Changes difference={found} />
          {#if found.Lines.length}
            <details open={rollouts.length > 0}>
              <summary>{t("lines")}</summary>
              <div class="card lines">{#each found.Lines as line}<pre class={{ plus: line.startsWith("+"), minus: line.startsWith("-") }}>{line}</pre>{/each}</div>
            </details>
          {/if}
          {#if approvable.length}<label class="field">{t("approving", { apps: approvable.join(", ") })}<input bind:value={fields.comment} maxlength="500" placeholder={t("comment")} /></label>{/if}
        {:catch problem}
          <Notice kind="bad" title={t("failed")}>{problemText(problem)}</Notice>
        {/await}
      </div>
    {:catch problem}
      <Notice kind="bad" title={t("failed")}>{problemText(problem)}</Notice>
    {/await}
  {/if}
  {#snippet actions()}
    <button class="button" onclick={close}>{t("close")}</button>
    <!-- Only changes that were shown can be approved. -->
    {#await loaded?.then(({ changes, approvable }) => changes.then(() => approvable)) then approvable}
      {#if approvable?.length}<button class="button main" disabled={writer.isRunning} onclick={() => approve(approvable)}>{t("approve")}</button>{/if}
    {:catch}{""}{/await}
  {/snippet}
</Dialog>

<style>
  p, li, label { overflow-wrap: anywhere; }
  li { padding: 0.15rem 0; }
  summary { cursor: pointer; }
  .lines { margin-top: 0.4rem; padding: 0.5rem 0; }
  pre { padding: 0 0.9rem; }
  .plus { color: var(--good); background: var(--good-bg); }
  .minus { color: var(--bad); background: var(--bad-bg); }
</style>
