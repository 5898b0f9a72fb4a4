<script lang="ts">
  import { untrack } from "svelte";
  import { get } from "../../lib/api";
  import { Reloaded } from "../../lib/reloaded.svelte";
  import type { Api } from "../../lib/schema";
  import Notice from "../../parts/Notice.svelte";

  /** The edits of the agent's `-release-dir` that are not served: all, or those that concern `app`. A new `version` reloads them. */
  const { version, app }: { version: unknown; app?: string } = $props();

  /** An edit that cannot be read makes no release, so no blocking read reports it. */
  const AGE_MS_MAX = 1000;

  const findings = new Reloaded(() => get<Api["FindingObject"][]>("/v1/operator/findings"), AGE_MS_MAX);
  $effect(() => (void version, untrack(findings.reload)));
</script>

{#each findings.value?.filter((each) => each.Check === "release-dir" && (!app || [app, ""].includes(each.Service))) ?? [] as { Text, Remedy }}
  <Notice kind="warn" title={Text}>{Remedy}</Notice>
{/each}
