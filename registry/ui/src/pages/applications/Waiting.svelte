<script lang="ts">
  import { guard } from "../../lib/access/guard";
  import { router } from "../../lib/router.svelte";
  import { rollbackDenial, undoing, type Proposal, type Release } from "./releases";
  import { t } from "./words";

  /** The releases that wait for approval, except the one that the rollout's card shows. */
  const { app, releases, shown, propose }: { app: string; releases: Release[]; shown?: number; propose: (proposal: Proposal) => void } = $props();

  const waiting = $derived(releases.filter(({ Number, Applications }) => Number !== shown && Applications.some((each) => each.Application === app && each.State === "waiting")));
</script>

{#each waiting as { Number, Message } (Number)}
  {const title = $derived(t("numbered", { number: String(Number) }))}
  <section class="card" aria-label={title}>
    <header>
      <h2>{title}</h2>
      <span class="pill warn">{t("waitingState")}</span>
      <span class="cut">{Message}</span>
      <span class="row push">
        <button class="button" onclick={() => router.filter("release", String(Number))}>{t("review")}</button>
        <button class="button danger" {@attach guard(rollbackDenial(app))} onclick={() => propose(undoing(app, Number, true))}>{t("reject")}</button>
      </span>
    </header>
  </section>
{/each}

<style>
  header { border-bottom: 0; }
</style>
