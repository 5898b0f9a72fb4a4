<script lang="ts">
  import { untrack } from "svelte";
  import { Reloaded } from "../../../lib/reloaded.svelte";
  import Notice from "../../../parts/Notice.svelte";
  import type { Release } from "../releases";
  import Editor from "./Editor.svelte";
  import { servedNumber, storedFiles, type Stored } from "./files";
  import { t } from "./words";

  /** Loads the served files. The editor stays open while a new release replaces them. */
  const { app, profile, releases, version }: { app: string; profile: string; releases: Release[]; version: string } = $props();

  const number = $derived(servedNumber(releases, app));
  let last: { number: number; value: Stored } | undefined;
  const stored = new Reloaded(async () => {
    const wanted = untrack(() => number);
    if (wanted && wanted !== last?.number) last = { number: wanted, value: await storedFiles(app, wanted) };
    return { value: last?.value };
  });
  $effect(() => {
    if (number) stored.reload();
  });
  const newest = $derived(releases.find((each) => each.Changed.includes(app)));
</script>

{#if stored.problem || !number}<Notice kind="bad" title={t("failed")}>{stored.problem || t("notStored")}</Notice>{/if}
{#if stored.value}<Editor {app} {profile} {version} stored={stored.value} aborted={newest?.State === "aborted" && !newest.Purged ? newest.Number : 0} />{/if}
