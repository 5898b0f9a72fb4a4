<script lang="ts">
  import { untrack } from "svelte";
  import { get } from "../../lib/api";
  import { Reloaded } from "../../lib/reloaded.svelte";
  import type { Api } from "../../lib/schema";
  import Notice from "../../parts/Notice.svelte";
  import type { Application } from "./releases";
  import { t } from "./words";

  /** Why the head of a followed git branch is not served: to `app`, or to any application. A new `version` reloads it. */
  const { app, version }: { app?: Application; version: unknown } = $props();

  const LISTED_MAX = 3;
  const UNSERVED = ["stopped", "taken-back", "overtaken"];

  const heads = new Reloaded(() => get<Api["CommitObject"][]>("/v1/release/commits", { repository: app?.Repository }));
  $effect(() => (void version, untrack(heads.reload)));

  const isShown = ({ State, Application }: Api["CommitStandingObject"]) => UNSERVED.includes(State) && (!app || !Application || Application === app.Name);
</script>

{#each heads.value ?? [] as head (head.Repository)}
  {const problems = $derived(head.Applications.filter(isShown))}
  {#if problems.length}
    <Notice kind="warn" title={t("commitNotServed", { commit: head.Commit.slice(0, 8), repository: head.Repository })}>
      {#each problems.slice(0, LISTED_MAX) as { Application, Reason }}
        <p>{[Application, Reason].filter(Boolean).join(": ")}</p>
      {/each}
      {#if problems.length > LISTED_MAX}<p>{t("andMore", { n: problems.length - LISTED_MAX })}</p>{/if}
    </Notice>
  {/if}
{/each}
