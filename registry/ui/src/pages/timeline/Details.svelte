<script lang="ts">
  import { router } from "../../lib/router.svelte";
  import { moment } from "../../lib/shown";
  import { actionOf, isNewCheck, placeOf, subjectOf, toneOf, type Entry } from "./entries";
  import { t, translated } from "./words";

  /** The texts of an entry. `isBrief` leaves out the output, and all of the author but the name. */
  const { entry, isBrief = false }: { entry: Entry; isBrief?: boolean } = $props();

  const subject = $derived(subjectOf(entry));
  const parts = $derived(subject.address ? [entry.ServiceID, entry.Name || entry.CheckID].filter((each) => each && each !== subject.name && !/^release \d+$/.test(each)) : []);
  const { Description, AccessorID } = $derived(entry.Author ?? {});
  const place = $derived(placeOf(entry.Author ?? {}));
</script>

<p>
  {#if subject.address}<a href={subject.address}>{subject.name}</a>{:else}<b>{subject.name}</b>{/if}
  <span class={toneOf(entry)}>{actionOf(entry)}</span>
  {#if entry.Count && entry.FirstTime}<span class="pill">{t("folded", { n: entry.Count, time: moment(Date.parse(entry.FirstTime)) })}</span>{/if}
  {#if !isBrief}
    {#if entry.Previous}<span class="faint">({t("was", { status: translated(entry.Previous) })})</span>{/if}
    {#if isNewCheck(entry)}<span class="faint">({t("noResult")})</span>{/if}
    {#if parts.length}<span class="faint">{parts.join(" · ")}</span>{/if}
    {#if entry.Node && entry.Node !== subject.name}
      <span class="faint">{t("on")} <a class="node" href={router.to("nodes", entry.Node)}>{entry.Node}</a></span>
    {/if}
  {/if}
</p>
{#if entry.Output && !isBrief}<pre>{entry.Output}</pre>{/if}
<!-- The token that reports a status has not caused it. -->
{#if (entry.Author || entry.Reason) && !(isBrief && entry.Kind === "check")}
  <p class="faint small">
    {#if Description}<span>{t("by")} <b>{Description}</b></span>{/if}
    {#if AccessorID && !(isBrief && Description)}<span title={AccessorID}>{t("token", { id: AccessorID.slice(0, 8) })}</span>{/if}
    {#if place && !(isBrief && (Description || AccessorID))}<span>{t("from", { address: place })}</span>{/if}
    {#if entry.Reason && entry.Author}<q>{entry.Reason}</q>{:else if entry.Reason}<span>{entry.Reason}</span>{/if}
  </p>
{/if}

<style>
  p { display: flex; flex-wrap: wrap; align-items: baseline; gap: 0 0.55rem; overflow-wrap: anywhere; }
  p > * { min-width: 0; }
  b:empty { display: none; }
  a, b { color: var(--text); font-weight: 600; }
  .node { color: inherit; font-weight: inherit; text-decoration: underline dotted; }
  q { color: var(--text); font-style: italic; }
  pre { margin: 0.15rem 0; padding-left: 0.6rem; border-left: 2px solid var(--line); font-size: 0.86em; }
  .pill { white-space: normal; }
  .bad { color: var(--bad); font-weight: 600; }
  .warn { color: var(--warn); font-weight: 600; }
  .good { color: var(--good); font-weight: 600; }
</style>
