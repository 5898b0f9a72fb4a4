<script lang="ts">
  import { guard } from "../../lib/access/guard";
  import { router } from "../../lib/router.svelte";
  import { moment } from "../../lib/shown";
  import Dialog from "../../parts/Dialog.svelte";
  import Notice from "../../parts/Notice.svelte";
  import { nameOf } from "../timeline/entries";
  import Changes from "./Changes.svelte";
  import { difference, SHARED, isRestorable, type Release } from "./releases";
  import State from "./State.svelte";
  import { t } from "./words";

  /** One release, and how its files differ from those of another. */
  const { app, release, others, isServed, denial, rollBack }: {
    app: string;
    release: Release;
    others: Release[];
    isServed: boolean;
    denial: string;
    rollBack: (release: Release) => void;
  } = $props();

  const LINKED_MAX = 10;

  /** 0: the release before. */
  let from = $state(0);

  const close = () => router.filter("release", "");
  const number = $derived(release.Number);
  // Texts, so that a new list of releases does not load the difference again.
  const owners = $derived(app && release.Applications.filter((each) => each === app || each === SHARED).join("/"));
  const compared = $derived(
    Promise.all(owners.split("/").map((owner) => difference(number, from, owner))).then((found) => ({
      Files: [...new Map(found.flatMap((each) => each.Files).map((file) => [file.Path, file])).values()],
      Changes: found.flatMap((each) => each.Changes),
      Overrides: found.flatMap((each) => each.Overrides),
      More: found.some((each) => each.More),
    })),
  );
</script>

<Dialog wide title={t("numbered", { number: String(number) })} bind:open={() => true, (isOpen) => isOpen || close()}>
  <div class="stack">
    <div>
      <p class="row"><strong>{release.Message || t("noMessage")}</strong><State {release} {isServed} /></p>
      <p class="faint">{[moment(Date.parse(release.Time)), nameOf(release.Author), release.Commit && t("commit", { commit: release.Commit })].filter(Boolean).join(" · ")}</p>
      <p class="row">{#each release.Changed.filter((each) => each !== app).slice(0, LINKED_MAX) as each (each)}<a href={router.to("applications", each)}>{each}</a>{/each}</p>
      {#if release.Reason}<p>{release.Reason}</p>{/if}
    </div>
    <label>{t("compare")}
      <select bind:value={from}>
        <option value={0}>{t("before")}</option>
        {#each others as each (each.Number)}{#if each.Number !== number}<option value={each.Number}>#{each.Number} {each.Message.slice(0, 60)}</option>{/if}{/each}
      </select>
    </label>
    {#await compared then found}<Changes difference={found} />{:catch problem}<Notice kind="bad" title={t("failed")}>{problem.message}</Notice>{/await}
  </div>
  {#snippet actions()}
    <button class="button" onclick={close}>{t("close")}</button>
    {#if isRestorable(release)}
      <button class="button" {@attach guard(denial)} onclick={() => rollBack(release)}>{t("rollBackTo", { number: String(number) })}</button>
    {/if}
  {/snippet}
</Dialog>

<style>
  p { overflow-wrap: anywhere; }
  select { margin-left: 0.3rem; max-width: min(22rem, 95%); }
</style>
