<script lang="ts">
  import { worstFirst, type Check } from "../../lib/catalog";
  import { worst } from "../../lib/health";
  import { Marks } from "../../lib/marks";
  import Ago from "../Ago.svelte";
  import Copy from "../Copy.svelte";
  import HealthBadge from "../HealthBadge.svelte";
  import { t } from "./words";

  /** Checks with their output and notes, failing ones first. */
  const { checks }: { checks: readonly Check[] } = $props();

  const marks = new Marks();
  $effect(() => marks.look(new Map(checks.map((each) => [each.CheckID, each.ModifyIndex]))));
</script>

<ul>
  {#each worstFirst(checks) as check (check.CheckID)}
    <li class:changed={marks.has(check.CheckID)}>
      <div class="row">
        <HealthBadge health={worst([check.Status])} />
        <strong>{check.Name || check.CheckID}</strong>
        <span class="faint small">
          {[check.Type, check.Definition?.Interval && t("every", { interval: check.Definition.Interval })].filter(Boolean).join(", ")}
        </span>
        <span class="push faint small"><Ago index={check.ModifyIndex} /></span>
      </div>
      {#if check.Notes}<p class="faint">{check.Notes}</p>{/if}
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
  .output { display: flex; align-items: start; background: var(--page); border: 1px solid var(--line); border-radius: 7px; }
  pre { flex: 1; min-width: 0; max-height: 22rem; overflow: auto; padding: 0.45rem 0.7rem; }
</style>
