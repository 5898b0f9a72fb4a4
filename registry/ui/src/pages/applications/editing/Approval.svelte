<script lang="ts">
  import { untrack } from "svelte";
  import { guard } from "../../../lib/access/guard";
  import { identity } from "../../../lib/access/identity.svelte";
  import { say } from "../../../lib/toasts.svelte";
  import Dialog from "../../../parts/Dialog.svelte";
  import Notice from "../../../parts/Notice.svelte";
  import { nameOf } from "../../timeline/entries";
  import Changes from "../Changes.svelte";
  import { approvable, difference, releasesOf, SHARED, steer, steeringDenial, type Release, type Rollout } from "../releases";
  import { t as common } from "../words";
  import FileChange from "./FileChange.svelte";
  import { differing, servedNumber, storedFiles } from "./files";
  import { t } from "./words";

  /** Shows what a waiting release changes, to approve or reject it. Values alone would hide a change of the policy. */
  const { app, rollout, close }: { app: string; rollout: Rollout; close: () => void } = $props();

  const number = untrack(() => rollout.Release);

  let release = $state.raw<Release>();
  let comment = $state("");
  let refusal = $state("");
  let isBusy = $state(true);
  let isShown = $state(false);

  const isOwn = $derived(!!release?.Author?.AccessorID && release.Author.AccessorID === identity().token?.accessor);
  const denial = $derived(isOwn ? t("own") : steeringDenial("approve", rollout));

  async function filesOf(owner: string, releases: Release[]) {
    const served = servedNumber(releases, owner);
    const [after, before] = await Promise.all([storedFiles(owner, number), served ? storedFiles(owner, served) : undefined]);
    const names = before ? differing(before, after) : [...after.files.keys()];
    return { owner, isRemoved: !after.files.size && before?.files.size !== 0, files: names.map((name) => ({ name, before: before?.files.get(name), after: after.files.get(name) })) };
  }

  /** Loads the files of each application that the approval counts for. A shared one is shown once. */
  async function load() {
    const [{ value: releases }, changes] = await Promise.all([releasesOf(""), difference(number, 0, "")]);
    release = releases.find((each) => each.Number === number);
    const wanted = new Set([app, SHARED, ...approvable(rollout)]);
    const owners = await Promise.all((release?.Changed ?? [...wanted]).filter((each) => wanted.has(each)).map((each) => filesOf(each, releases)));
    const files = new Map(owners.flatMap((each) => each.files).map((each) => [`${each.name} ${each.before?.digest} ${each.after?.digest}`, each]));
    isShown = true;
    return { changes, files, removed: owners.filter((each) => each.isRemoved) };
  }
  const loaded = load().finally(() => (isBusy = false));

  async function decide(verb: "approve" | "abort"): Promise<void> {
    isBusy = true;
    try {
      await steer(verb, rollout, comment || (verb === "abort" && !isOwn ? t("rejected") : ""));
      say(t(`${verb}Done`, { number: String(number) }));
      close();
    } catch (problem) {
      refusal = (problem as Error).message;
    }
    isBusy = false;
  }
</script>

<Dialog wide title={t("reviewOf", { number: String(number) })} bind:open={() => true, (isOpen) => isOpen || close()}>
  <div class="stack">
    {#if release}<p><strong>{release.Message}</strong> <span class="faint">{release.Author ? nameOf(release.Author) : t("hiddenAuthor")}</span></p>{/if}
    {#if denial}<Notice kind="warn" icon="shield" title={denial} />{:else}<p>{t("approving", { apps: approvable(rollout).join(", ") })}</p>{/if}
    {#if rollout.Steps}<p>{t("inSteps", { n: rollout.Steps })}</p>{:else}<Notice kind="warn" title={common("noSteps")} />{/if}
    {#each rollout.Terms as { Applications, Steps, Services, ...times }}
      <p>{t("terms", { apps: Applications.join(", "), steps: Steps.join(", "), ...times })} {#if Services.length}{t("onlyServices", { services: Services.join(", ") })}{/if}</p>
    {/each}
    {#if refusal}<Notice kind="bad" title={refusal} />{/if}
    <label class="field">{t("comment")}<input bind:value={comment} maxlength="500" /></label>
    {#await loaded then { changes, files, removed }}
      {#each removed as { owner }}<Notice kind="bad" title={t("removes", { app: owner })} />{/each}
      {#each changes.Warnings as warning}<Notice kind="warn" title={warning} />{/each}
      {@const unseen = [...files.values()].filter(({ before, after }) => before?.text === null || after?.text === null)}
      {#if unseen.length}
        <Notice kind="warn" title={t("unseen", { names: unseen.map((each) => each.name).join(", ") })}>{t("unseenAbout")} <code>registry release diff {number}</code></Notice>
      {/if}
      <Changes difference={changes} />
      {#each files as [key, { name, before, after }] (key)}<FileChange {name} before={before?.text} after={after?.text} />{/each}
    {:catch problem}
      <Notice kind="bad" title={t("failed")}>{problem.message}</Notice>
    {/await}
  </div>
  {#snippet actions()}
    <button class="button danger" disabled={isBusy} {@attach guard(steeringDenial("abort", rollout))} onclick={() => decide("abort")}>{t(isOwn ? "withdraw" : "reject")}</button>
    <button class="button main" disabled={isBusy || !isShown} {@attach guard(denial)} onclick={() => decide("approve")}>{t("approve")}</button>
  {/snippet}
</Dialog>

<style>
  p { overflow-wrap: anywhere; }
</style>
