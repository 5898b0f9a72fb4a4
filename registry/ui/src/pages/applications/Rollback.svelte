<script lang="ts">
  import { guard } from "../../lib/access/guard";
  import { ApiError } from "../../lib/api";
  import { say } from "../../lib/toasts.svelte";
  import Dialog from "../../parts/Dialog.svelte";
  import Notice from "../../parts/Notice.svelte";
  import Changes from "./Changes.svelte";
  import { rollbackDenial, planRollback, rollBack, SHARED, withoutFlags, type Plan, type Target } from "./releases";
  import { t } from "./words";

  /** Shows what a rollback would change now, and applies exactly that. */
  const { target, close }: { target: Target; close: () => void } = $props();

  const CONFLICT = 409;

  let takesAll = $state(false);
  let restoresSecrets = $state(false);
  let hasOtherSecrets = $state(false);
  let reason = $state("");
  let isRunning = $state(false);
  let refusal = $state("");
  let attempts = $state(0);

  const number = $derived(String(target.release.Number));
  const asked = $derived({ ...target, app: takesAll ? "" : target.app, restoresSecrets });
  const apps = $derived(asked.app ? [asked.app] : asked.release.Applications);
  const left = $derived(target.undone?.Changed.filter((each) => !apps.includes(each)) ?? []);
  const planned = $derived.by(async () => {
    void attempts;
    const plan = await planRollback(asked);
    if ([...plan.Errors, ...plan.Warnings].some((each) => each.includes(" -secrets"))) hasOtherSecrets = true;
    return plan;
  });

  async function run(plan: Plan): Promise<void> {
    isRunning = true;
    try {
      await rollBack(asked, plan, reason || t("rollBackTo", { number }));
      say(t(plan.Unapproved.length ? "rollbackWaits" : "rolledBack", { number }));
      close();
    } catch (problem) {
      refusal = (problem as Error).message;
      if (problem instanceof ApiError && problem.status === CONFLICT) attempts += 1;
    }
    isRunning = false;
  }
</script>

<Dialog wide title={t(asked.app ? "rollBackApp" : "rollBackTo", { number, app: asked.app })} bind:open={() => true, (isOpen) => isOpen || close()}>
  <div class="stack">
    <p>{t("rollBackAbout", { number })} {#if target.release.Message}<q>{target.release.Message}</q>{/if}</p>
    <label class="field">{t("reason")}<input bind:value={reason} maxlength="1024" placeholder={t("rollBackTo", { number })} /></label>
    {#if target.app && target.release.Applications.length > 1}
      <label class="choice"><input type="checkbox" bind:checked={takesAll} onchange={() => (restoresSecrets = false)} />{t("takeAll", { n: target.release.Applications.length })}</label>
    {/if}
    {#if hasOtherSecrets}<label class="choice"><input type="checkbox" bind:checked={restoresSecrets} />{t("restoreSecrets", { number })}</label>{/if}
    {#if left.length}<Notice kind="warn" title={t("partly", { number: String(target.undone?.Number), apps: left.join(", ") })} />{/if}
    {#if target.missed?.length && !takesAll && !restoresSecrets}<Notice kind="warn" title={t("missed", { profiles: target.missed.join("; ") })}>{t("missedAbout")}</Notice>{/if}
    {#if target.suspect}<Notice kind="warn" title={t("keepsSuspect", { number: String(target.suspect) })}>{t("missedAbout")}</Notice>{/if}
    {#if refusal}<Notice kind="bad" title={t("refused")}>{refusal}</Notice>{/if}
    {#await planned}
      <p class="faint" role="status">{t("planning")}</p>
    {:then plan}
      {#if plan.Changed.includes(SHARED)}<Notice kind="warn" title={t("sharedWarning")} />{/if}
      {#if plan.Errors.length}<Notice kind="bad" title={t("wouldRefuse")}>{#each plan.Errors as error}<p>{withoutFlags(error)}</p>{/each}</Notice>{/if}
      {#if plan.Unapproved.length}<Notice kind="warn" title={t("approval")}>{t("approvalAbout", { apps: plan.Unapproved.join(", ") })}</Notice>{/if}
      {#each plan.Aborts as each}<Notice kind="warn" title={t("wouldAbort", { number: String(each) })} />{/each}
      {#each plan.Warnings as warning}<Notice kind="warn" title={withoutFlags(warning)} />{/each}
      <Changes difference={plan} />
    {:catch problem}
      <Notice kind="bad" title={t("failed")}>{problem.message}</Notice>
    {/await}
  </div>
  {#snippet actions()}
    <button class="button" onclick={close}>{t("cancel")}</button>
    {#await planned then plan}
      <button class="button main" disabled={isRunning || plan.Errors.length > 0 || !(plan.Changed.length || plan.Aborts.length)} {@attach guard(rollbackDenial(apps))} onclick={() => run(plan)}>{t("rollBack")}</button>
    {:catch}{""}{/await}
  {/snippet}
</Dialog>

<style>
  p { overflow-wrap: anywhere; }
</style>
