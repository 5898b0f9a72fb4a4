<script lang="ts">
  import { untrack } from "svelte";
  import { ApiError } from "../../lib/api";
  import { Draft } from "../../lib/draft.svelte";
  import { inOwnWords, problemText } from "../../lib/refusals";
  import type { Api } from "../../lib/schema";
  import { say } from "../../lib/toasts.svelte";
  import { Writer } from "../../lib/write.svelte";
  import Dialog from "../../parts/Dialog.svelte";
  import Notice from "../../parts/Notice.svelte";
  import WriteProblem from "../../parts/WriteProblem.svelte";
  import Changes from "./Changes.svelte";
  import Gaps from "./Gaps.svelte";
  import { isMade } from "./recognition";
  import { plannedFor, planOf, undoing, type Plan, type Proposal } from "./releases";
  import { t } from "./words";

  /** Shows the plan of an override, a rollback or resumed files, and releases exactly that. */
  const { proposal, propose, undoable, newest, close }: {
    proposal: Proposal;
    /** Opens this dialog again with another proposal. */
    propose: (proposal: Proposal) => void;
    /** The release that a rollback would undo now. */
    undoable: number;
    /** The application's last release. */
    newest: number;
    close: (isReleased: boolean) => void;
  } = $props();

  const CONFLICT = 409;

  const { fields, drop } = untrack(() => new Draft(`release/${proposal.app}/${JSON.stringify([Object.keys(proposal.body), proposal.body.Set?.[0]?.Name])}`, { message: "" }));
  const { app, done } = untrack(() => proposal);
  const writer = new Writer();
  let attempts = $state(0);
  let isForced = $state(false);
  let keepsOwn = $state(false);

  const wanted = $derived({ ...proposal.body, Force: isForced || undefined, KeepOwn: keepsOwn || undefined });
  const planned = $derived((void attempts, plannedFor(wanted, proposal.undoes)));
  /** A rejection is about its own release alone, and must not turn into a rollback. */
  const isOvertaken = $derived(!!proposal.undoes && !proposal.isRejection && !!undoable && undoable !== proposal.undoes);
  /** Whether a refused change is only refused because a profile keeps a value of its own. */
  const passesIfKept = async (): Promise<boolean> => !!wanted.Set && !keepsOwn && planOf({ ...wanted, KeepOwn: true }).then(() => true, () => false);

  function release(planned: Api["ReleaseBody"], plan: Plan): void {
    const body = { ...planned, Base: plan.Base, Message: fields.message || (planned.Rollback ? "" : proposal.title) };
    const sent = { app, body, plan, newest };
    let isReleased = true;
    void writer.run({
      seen: null, // the servers compare `Base`
      async send(send) {
        const outcome = await send<Api["ReleaseOutcomeObject"]>("PUT", "/v1/release/apply", {}, body).catch((problem) => {
          if (problem instanceof ApiError && problem.status === CONFLICT) attempts += 1;
          throw problem;
        });
        for (const { Reason } of outcome.Stopped) say(inOwnWords(Reason), { isProblem: true });
        isReleased = outcome.Changed;
      },
      isMade: () => isMade(sent),
      done: () => finish(isReleased),
    });
  }

  function finish(isReleased: boolean): void {
    drop();
    if (isReleased) done?.();
    close(isReleased);
  }
</script>

{#snippet course({ Action, Release, State, AfterApproval, Reason, Replaces, RollbackOf, Steps, Bake, Gaps: gaps }: Plan["Applications"][number])}
  {#if Action === "ends" || Action === "continues"}
    <p>{t(Action, { number: String(Release) })}</p>
  {:else}
    {#if RollbackOf}<p>{t("rollBackAbout", { number: String(RollbackOf) })}</p>{/if}
    {#if Replaces}<Notice kind="warn" title={t("replaces", { number: String(Replaces) })} />{/if}
    {#if State === "waiting"}<Notice kind="warn" icon="shield" title={t("waitingAbout")} />{/if}
    {#if (AfterApproval ?? State) === "untried"}
      <Notice kind="warn" title={t("willBeUntried")}>{Reason}</Notice>
    {:else if Steps.length}
      <p>{t("inSteps", { n: Steps.length, counts: Steps.map((each) => each.Count).join(" + "), bake: Bake })}</p>
    {:else}
      <p>{t("atOnce")} {#if Reason}<span class="faint">({Reason})</span>{/if}</p>
    {/if}
    <Gaps {gaps} />
  {/if}
{/snippet}

<Dialog wide title="{proposal.app}: {proposal.title}" isBusy={writer.isRunning} bind:open={() => true, (isOpen) => isOpen || close(false)}>
  <div class="stack">
    <label class="field">{t("reason")}<input bind:value={fields.message} maxlength="1024" placeholder={proposal.title} /></label>
    <WriteProblem {writer} refused={t("refused")} />
    {#if isForced}<Notice kind="bad" title={t("forcedAbout")} />{/if}
    {#await planned}
      <p class="faint" role="status">{t("planning")}</p>
    {:then { plan }}
      {#if plan.AlsoEnds?.length}<Notice kind="warn" title={t("alsoEnds", { numbers: [plan.Undoes, ...plan.AlsoEnds].join(", ") })} />{/if}
      {#each plan.Stopped as { Reason }}<Notice kind="bad" title={t("hasRolledBack")}>{inOwnWords(Reason)}</Notice>{/each}
      {#each plan.Applications as each}{@render course(each)}{/each}
      {#if plan.Applications.every((each) => each.Action !== "ends")}
        <Changes difference={plan} />
      {:else}
        {#each plan.Warnings as warning}<Notice kind="warn" title={inOwnWords(warning)} />{/each}
      {/if}
    {:catch problem}
      {#if isOvertaken}
        <Notice kind="warn" title={t("overtaken", { number: String(undoable), shown: String(proposal.undoes) })} />
      {:else}
        <Notice kind="bad" title={t("wouldRefuse")}>{problemText(problem)}</Notice>
      {/if}
    {/await}
  </div>
  {#snippet actions()}
    <button class="button" onclick={() => finish(false)}>{t("cancel")}</button>
    {#await planned then { body, plan }}
      {#if proposal.body.Resume && plan.Stopped.length}<button class="button" onclick={() => (isForced = true)}>{t("force")}</button>{/if}
      <button class="button main" disabled={writer.isRunning || !plan.Changed} onclick={() => release(body, plan)}>{t(proposal.isRejection ? "reject" : proposal.body.Rollback ? "rollBack" : "releaseIt")}</button>
    {:catch}
      {#if isOvertaken}<button class="button main" onclick={() => propose(undoing(app, undoable))}>{t("planAgain")}</button>{/if}
      {#await passesIfKept() then passes}{#if passes}<button class="button" onclick={() => (keepsOwn = true)}>{t("keepOwn")}</button>{/if}{/await}
    {/await}
  {/snippet}
</Dialog>

<style>
  p { overflow-wrap: anywhere; }
</style>
