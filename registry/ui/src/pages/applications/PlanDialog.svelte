<script lang="ts">
  import { ApiError, send } from "../../lib/api";
  import type { Api } from "../../lib/schema";
  import { say } from "../../lib/toasts.svelte";
  import Dialog from "../../parts/Dialog.svelte";
  import Notice from "../../parts/Notice.svelte";
  import Changes from "./Changes.svelte";
  import Gaps from "./Gaps.svelte";
  import { plannedFor, planOf, type Plan, type Proposal } from "./releases";
  import { t } from "./words";

  /** Shows the plan of an override, a rollback or resumed files, and releases exactly that. */
  const { proposal, close }: { proposal: Proposal; close: (isReleased: boolean) => void } = $props();

  const CONFLICT = 409;

  let message = $state("");
  let isRunning = $state(false);
  let refusal = $state("");
  let attempts = $state(0);
  let isForced = $state(false);
  let keepsOwn = $state(false);
  let isUnknown = $state(false);

  const wanted = $derived({ ...proposal.body, Force: isForced || undefined, KeepOwn: keepsOwn || undefined });
  const planned = $derived((void attempts, plannedFor(wanted, proposal.undoes)));
  /** Whether a refused change is only refused because a profile keeps a value of its own. */
  const passesIfKept = async (): Promise<boolean> => !!wanted.Set && !keepsOwn && planOf({ ...wanted, KeepOwn: true }).then(() => true, () => false);

  async function release(body: Api["ReleaseBody"], { Base }: Plan): Promise<void> {
    isRunning = true;
    try {
      const outcome = await send<Api["ReleaseOutcomeObject"]>("PUT", "/v1/release/apply", {}, { ...body, Base, Message: message || (body.Rollback ? "" : proposal.title) });
      for (const { Reason } of outcome.Stopped) say(Reason, { isProblem: true });
      close(outcome.Changed);
    } catch (problem) {
      refusal = (problem as Error).message;
      isUnknown = problem instanceof ApiError && problem.isOutcomeUnknown;
      if (problem instanceof ApiError && problem.status === CONFLICT) attempts += 1;
    }
    isRunning = false;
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

<Dialog wide title="{proposal.app}: {proposal.title}" bind:open={() => true, (isOpen) => isOpen || close(false)}>
  <div class="stack">
    <label class="field">{t("reason")}<input bind:value={message} maxlength="1024" placeholder={proposal.title} /></label>
    {#if refusal}<Notice kind="bad" title={t(isUnknown ? "outcomeUnknown" : "refused")}>{refusal}</Notice>{/if}
    {#if isForced}<Notice kind="bad" title={t("forcedAbout")} />{/if}
    {#await planned}
      <p class="faint" role="status">{t("planning")}</p>
    {:then { plan }}
      {#if plan.AlsoEnds?.length}<Notice kind="warn" title={t("alsoEnds", { numbers: [plan.Undoes, ...plan.AlsoEnds].join(", ") })} />{/if}
      {#each plan.Stopped as { Reason }}<Notice kind="bad" title={t("hasRolledBack")}>{Reason}</Notice>{/each}
      {#each plan.Applications as each}{@render course(each)}{/each}
      {#if plan.Applications.every((each) => each.Action !== "ends")}
        <Changes difference={plan} />
      {:else}
        {#each plan.Warnings as title}<Notice kind="warn" {title} />{/each}
      {/if}
    {:catch problem}
      <Notice kind="bad" title={t("wouldRefuse")}>{problem.message}</Notice>
    {/await}
  </div>
  {#snippet actions()}
    <button class="button" onclick={() => close(false)}>{t("cancel")}</button>
    {#await planned then { body, plan }}
      {#if proposal.body.Resume && plan.Stopped.length}<button class="button" onclick={() => (isForced = true)}>{t("force")}</button>{/if}
      <button class="button main" disabled={isRunning || !plan.Changed} onclick={() => release(body, plan)}>{t(proposal.isRejection ? "reject" : proposal.body.Rollback ? "rollBack" : "releaseIt")}</button>
    {:catch}
      {#await passesIfKept() then passes}{#if passes}<button class="button" onclick={() => (keepsOwn = true)}>{t("keepOwn")}</button>{/if}{/await}
    {/await}
  {/snippet}
</Dialog>

<style>
  p { overflow-wrap: anywhere; }
</style>
