<script lang="ts">
  import type { Histories } from "../../lib/capacity";
  import { healthOf, isMaintenance, worstFirst, type Check } from "../../lib/catalog";
  import { Marks } from "../../lib/marks";
  import { duration } from "../../lib/shown";
  import Copy from "../Copy.svelte";
  import HealthBadge from "../HealthBadge.svelte";
  import Availability from "./Availability.svelte";
  import Flapping from "./Flapping.svelte";
  import Since from "./Since.svelte";
  import { t } from "./words";

  /** Checks with their output and notes, failing ones first. */
  const { checks, histories }: { checks: readonly Check[]; histories: Histories } = $props();

  const marks = new Marks();
  $effect(() => marks.look(new Map(checks.map((each) => [each.CheckID, each.ModifyIndex]))));
</script>

<ul>
  {#each worstFirst(checks) as check (check.CheckID)}
    {const past = $derived(histories.ofCheck(check))}
    <li class={{ changed: marks.has(check.CheckID) }}>
      <div class="row">
        <HealthBadge health={healthOf([check])} />
        <strong>{check.Name || check.CheckID}</strong>
        <span class="faint small">
          {[check.Type, check.Definition?.Interval && t("every", { interval: String(check.Definition.Interval) })].filter(Boolean).join(", ")}
        </span>
        <Flapping {past} />
        <span class="push faint small"><Since {past} /></span>
      </div>
      {#if past && !isMaintenance(check) && (past.DowntimeS || past.Changes)}
        <p class="past faint small">
          <Availability share={past.Availability} isLabelled />
          {#if past.DowntimeS}<span>{t("downtime", { time: duration(past.DowntimeS) })}</span>{/if}
          {#if past.Changes}<span>{t("statusChanges", { n: past.Changes })}</span>{/if}
        </p>
      {/if}
      <!-- The notes of a lease may be kilobytes of data for a plugin. -->
      {#if check.Notes}<p class={["faint", check.Type === "lease" && "cut"]} title={check.Notes}>{check.Notes}</p>{/if}
      {#if check.Output}
        <div class="output">
          <pre>{check.Output}</pre>
          <Copy text={check.Output} title={t("copyOutput")} />
        </div>
      {/if}
    </li>
  {:else}
    <li class="faint">{t("noChecks")}</li>
  {/each}
</ul>

<style>
  ul { display: grid; gap: 0.9rem; min-width: 0; }
  li { display: grid; gap: 0.35rem; min-width: 0; }
  strong, p { overflow-wrap: anywhere; min-width: 0; }
  .past { display: flex; flex-wrap: wrap; gap: 0 1rem; }
  .output { display: flex; align-items: start; background: var(--page); border: 1px solid var(--line); border-radius: 7px; }
  pre { flex: 1; min-width: 0; max-height: 22rem; overflow: auto; padding: 0.45rem 0.7rem; }
</style>
