<script lang="ts">
  import { guard } from "../../lib/access/guard";
  import { router } from "../../lib/router.svelte";
  import { isUnfinished, rejectionDenial, undoing, type Proposal, type Release } from "./releases";
  import { t } from "./words";

  /** The releases that wait for approval or for their turn, except the one that the rollout's card shows. */
  const { app, releases, shown, propose }: { app: string; releases: Release[]; shown?: number; propose: (proposal: Proposal) => void } = $props();

  const stateOf = ({ Applications }: Release) => Applications.find((each) => each.Application === app)?.State ?? "applied";
  const waiting = $derived(releases.filter((each) => each.Number !== shown && isUnfinished(stateOf(each)) && (shown || stateOf(each) === "waiting")));
</script>

{#each waiting as release (release.Number)}
  {const { Number, Message } = $derived(release)}
  {const needsApproval = $derived(stateOf(release) === "waiting")}
  {const title = $derived(t("numbered", { number: String(Number) }))}
  <section class="card" aria-label={title}>
    <header>
      <h2>{title}</h2>
      <span class="pill warn">{t(needsApproval ? "waitingState" : "queued")}</span>
      <span class="cut">{Message}</span>
      <span class="row push">
        <button class="button" onclick={() => router.filter("release", String(Number))}>{t(needsApproval ? "review" : "showChanges")}</button>
        {#if needsApproval}<button class="button danger" {@attach guard(rejectionDenial(app))} onclick={() => propose(undoing(app, Number, true))}>{t("reject")}</button>{/if}
      </span>
    </header>
  </section>
{/each}

<style>
  header { border-bottom: 0; }
</style>
