<script lang="ts">
  import { say } from "../../../lib/toasts.svelte";
  import Dialog from "../../../parts/Dialog.svelte";
  import Notice from "../../../parts/Notice.svelte";
  import Changes from "../Changes.svelte";
  import { NO_PROFILE } from "../fleet";
  import type { Plan, Release } from "../releases";
  import type { Draft } from "./draft.svelte";
  import FileChange from "./FileChange.svelte";
  import { explained, type Stored } from "./files";
  import { t } from "./words";

  /** Shows the plan of a draft, and releases exactly that. */
  const { draft, profile, stored, plan, errors, isChecked, planAgain, close }: {
    draft: Draft;
    profile: string;
    stored: Stored;
    plan: Plan | undefined;
    errors: string[];
    isChecked: boolean;
    planAgain: () => void;
    close: () => void;
  } = $props();

  /** An option is offered when an error names its flag. */
  const FLAGS = [["AllowDeletes", "-allow-deletes"], ["Retry", "-retry"]] as const;

  let isRunning = $state(false);
  let refusal = $state("");
  const others = $derived(plan?.Changed.filter((each) => each !== draft.app) ?? []);
  const changes = (name: string) => plan?.Changes.some((each) => each.Application === draft.app && each.Profile === name);
  const isCovered = $derived(profile !== NO_PROFILE && !plan?.More && changes("default") && !profile.split(",").some(changes));

  async function run(event: SubmitEvent): Promise<void> {
    event.preventDefault();
    isRunning = true;
    try {
      const release = await draft.send<Release | null>("apply", { Base: plan?.Base, Message: draft.message });
      if (release) say(t("submitted", { number: String(release.Number) }));
      draft.clear();
      close();
      scrollTo(0, 0);
    } catch (problem) {
      refusal = (problem as Error).message;
      planAgain();
    }
    isRunning = false;
  }
</script>

<Dialog wide title={t("planOf", { app: draft.app })} bind:open={() => true, (isOpen) => isOpen || close()}>
  <div class="stack">
    <form id="submit-release" onsubmit={run}>
      <label class="field">{t("message")}<input bind:value={draft.message} required maxlength="1024" placeholder={t("messageHint")} /></label>
    </form>
    {#if refusal}<Notice kind="bad" title={t("refused")}>{refusal}</Notice>{/if}
    {#if isChecked && errors.length}<Notice kind="bad" title={t("invalid")}>{#each errors as error}<p>{explained(error)}</p>{/each}</Notice>{/if}
    {#each FLAGS as [option, flag]}
      {#if draft.options[option] || errors.some((each) => each.includes(flag))}<label class="choice"><input type="checkbox" bind:checked={draft.options[option]} />{t(option)}</label>{/if}
    {/each}
    {#if others.length}<Notice kind="warn" title={t("others", { apps: others.join(", ") })} />{/if}
    {#if others.length || draft.options.alone}<label class="choice"><input type="checkbox" bind:checked={draft.options.alone} />{t("alone", { app: draft.app })}</label>{/if}
    {#if !isChecked}
      <p class="faint" role="status">{t("checking")}</p>
    {:else if plan}
      {#each plan.Running as each}<Notice kind="warn" title={t("running", { number: String(each) })} />{/each}
      {#if isCovered}<Notice kind="warn" title={t("covered", { profile })} />{/if}
      {#each plan.Warnings as warning}<Notice kind="warn" title={warning} />{/each}
      <Changes difference={{ ...plan, Files: plan.Files.filter((each) => each.Action !== "changed") }} />
      {#if !errors.length}
        <section class="card">
          <header><h3>{t("rollout")}</h3>{#if plan.Steps.length}<span class="faint">{t("bake", { time: plan.Bake })}</span>{/if}</header>
          <ul class="inside">
            {#if plan.Unapproved.length}<li>{t("needsApproval", { apps: plan.Unapproved.join(", ") })}</li>{/if}
            {#each plan.Steps as { Step, Application, Count, Instances }}
              <li><strong>{t("step", { n: Step })}</strong> {Count ? t("instances", { n: Count, app: Application }) : t("readers", { app: Application })} <span class="faint">{Instances.toSorted().join(", ")}{Instances.length && Count > Instances.length ? ", …" : ""}</span></li>
            {:else}<li>{t("atOnce")}</li>{/each}
            {#each plan.Untried.filter((each) => each.Count || plan.Steps.length) as { Application, Count, Reason }}<li><span class="pill warn">{t("untried")}</span> {Count ? t("instances", { n: Count, app: Application }) : Application}: {Reason}</li>{/each}
          </ul>
        </section>
        <p class="faint">{t("notInGit")}</p>
      {/if}
    {/if}
    {#each draft.edits as [name, { text }] (name)}<FileChange {name} before={stored.files.get(name)?.text} after={text ?? ""} />{/each}
  </div>
  {#snippet actions()}
    <button class="button" onclick={close}>{t("back")}</button>
    <button class="button main" form="submit-release" disabled={isRunning || !isChecked || errors.length > 0 || !plan?.Changed.length}>{t(plan?.Unapproved.length ? "ask" : "release")}</button>
  {/snippet}
</Dialog>

<style>
  h3 { font-size: 0.95em; }
  li { padding: 0.15rem 0; overflow-wrap: anywhere; }
  strong { margin-right: 0.4rem; }
</style>
