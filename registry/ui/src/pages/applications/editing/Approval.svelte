<script lang="ts">
  import { untrack } from "svelte";
  import { guard } from "../../../lib/access/guard";
  import { identity } from "../../../lib/access/identity.svelte";
  import { say } from "../../../lib/toasts.svelte";
  import Dialog from "../../../parts/Dialog.svelte";
  import Notice from "../../../parts/Notice.svelte";
  import { nameOf } from "../../timeline/entries";
  import Changes from "../Changes.svelte";
  import { approvable, difference, ownerOf, releasesOf, steer, steeringDenial, type Release, type Rollout } from "../releases";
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

  const isOwn = $derived(!!release?.Author?.AccessorID && release.Author.AccessorID === identity().token?.accessor);
  const denial = $derived(isOwn ? t("own") : steeringDenial("approve", rollout));

  async function load() {
    const releases = (await releasesOf(app)).value;
    release = releases.find((each) => each.Number === number);
    const owner = release ? ownerOf(release, app) : app;
    const served = servedNumber(releases, owner);
    const [changes, after, before] = await Promise.all([difference(number, 0, ""), storedFiles(owner, number), served ? storedFiles(owner, served) : undefined]);
    return { changes, before, after, names: before ? differing(before, after) : [...after.files.keys()] };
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
    {#if release}<p><strong>{release.Message}</strong> <span class="faint">{nameOf(release.Author)}</span></p>{/if}
    {#if denial}<Notice kind="warn" icon="shield" title={denial} />{:else}<p>{t("approving", { apps: approvable(rollout).join(", ") })}</p>{/if}
    {#if refusal}<Notice kind="bad" title={refusal} />{/if}
    <label class="field">{t("comment")}<input bind:value={comment} maxlength="500" /></label>
    {#await loaded then { changes, before, after, names }}
      <Changes difference={{ ...changes, Files: changes.Files.filter((each) => each.Action !== "changed" || !names.includes(each.Path)) }} />
      {#each names as name (name)}<FileChange {name} before={before?.files.get(name)?.text} after={after.files.get(name)?.text} />{/each}
    {:catch problem}
      <Notice kind="bad" title={t("failed")}>{problem.message}</Notice>
    {/await}
  </div>
  {#snippet actions()}
    <button class="button danger" disabled={isBusy} {@attach guard(steeringDenial("abort", rollout))} onclick={() => decide("abort")}>{t(isOwn ? "withdraw" : "reject")}</button>
    <button class="button main" disabled={isBusy} {@attach guard(denial)} onclick={() => decide("approve")}>{t("approve")}</button>
  {/snippet}
</Dialog>

<style>
  p { overflow-wrap: anywhere; }
</style>
