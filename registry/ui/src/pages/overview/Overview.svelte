<script lang="ts">
  import { mayHide, readable } from "../../lib/access/rights";
  import { agent } from "../../lib/agent.svelte";
  import { router } from "../../lib/router.svelte";
  import Panels from "../../parts/Panels.svelte";
  import Notice from "../../parts/Notice.svelte";
  import SteeringLists from "../../parts/steering/SteeringLists.svelte";
  import Unfinished from "../applications/Unfinished.svelte";
  import Recent from "../timeline/Recent.svelte";
  import Counts from "./Counts.svelte";
  import Headline from "./Headline.svelte";
  import Remedy from "./Remedy.svelte";
  import Servers from "./Servers.svelte";
  import { Now } from "./state.svelte";
  import TroubleList from "./TroubleList.svelte";
  import { recovered, troubles } from "./troubles";
  import { t } from "./words";

  /** Current problems and totals. */
  const now = new Now();
  const found = $derived(troubles(now));
  const triage = $derived(now.triage.value);
  const lists = $derived(
    [
      { title: t("troubles"), found, step: 25 },
      { title: t("recovered"), found: triage ? recovered(triage) : [], step: 5 },
    ].filter((each) => each.found.length),
  );
  const upgrade = $derived(now.findings.value?.find((each) => each.Check === "upgrade"));
  const isFiltered = $derived(mayHide("service", "node", "key"));
  /** An instance is visible only with its node. A token that sees none knows nothing about services. */
  const isBlind = $derived(mayHide("service", "node") && (readable("service") === "none" || readable("node") === "none" || now.summary?.Instances === 0));
  const isEmpty = $derived(!isFiltered && now.summary !== null && now.summary.Services <= 1 && !now.summary.Keys);
</script>

<div class="stack">
  <Headline {found} failing={now.failing.value ?? 0} {isBlind} isPartial={isFiltered || now.areServersHidden} isKnown={now.isLoaded && (now.isReady || found.length > 0)} />
  {#if now.summary}<Counts summary={now.summary} {triage} />{/if}
  {#if upgrade}
    <div class="card">
      <Notice kind="info" icon="cluster" title={t("openUpgrade")}>
        {upgrade.Text}
        <Remedy text={upgrade.Remedy} />
      </Notice>
    </div>
  {/if}
  <Unfinished />
  {#if isEmpty && !found.length}
    <div class="card"><Notice icon="services" title={t("firstSteps")}>{t("firstStepsAbout")}</Notice></div>
  {/if}
  <div class={["parts", lists.length > 0 && "troubled"]}>
    {#if lists.length}
      <div class="stack">{#each lists as list (list.title)}<TroubleList {...list} />{/each}</div>
    {/if}
    <div class="side">
      <SteeringLists steering={now.steering} />
      {#if !isEmpty}<Recent />{/if}
      <!-- In an outage the last report is outdated, so the card stays only to show a log engine. -->
      {#if now.servers && (!now.outage || now.log)}<Servers servers={now.servers} log={now.log} differing={now.differing} />{/if}
    </div>
    {#if router.place.datacenter === agent.datacenter}
      <div class="panels"><Panels page="overview" /></div>
    {/if}
  </div>
</div>

<style>
  .panels:empty { display: none; }
  .parts { display: grid; grid-template-columns: minmax(0, 1fr); gap: 1rem; align-items: start; }
  .side { display: grid; gap: 1rem; align-items: start; grid-template-columns: repeat(auto-fit, minmax(min(100%, 20rem), 1fr)); min-width: 0; }
  @media (min-width: 68rem) {
    .troubled { grid-template: auto 1fr / minmax(0, 1.9fr) minmax(0, 1fr); }
    .troubled .side { grid-area: 1 / 2 / 3 / 3; }
    .troubled .panels { grid-area: 2 / 1; }
    .troubled .side { grid-template-columns: minmax(0, 1fr); }
  }
</style>
