<script lang="ts">
  import { router } from "../../lib/router.svelte";
  import Keys from "../sessions/Keys.svelte";
  import { followWaiters } from "../sessions/semaphores.svelte";
  import { nameOf, NO_LOCKS, type Locks, type Session } from "../sessions/session";
  import Empty from "../../parts/access/Empty.svelte";
  import { t } from "./words";

  /** The sessions of a node and their locks. */
  const { sessions, locks }: { sessions: Session[]; locks: (session: string) => Locks | undefined } = $props();

  const isWaiter = followWaiters(() => sessions.map(({ ID }) => [ID, locks(ID) ?? NO_LOCKS]));
</script>

<section class="card">
  <header><h2>{t("sessions")}</h2><span class="faint">{sessions.length || ""}</span></header>
  <ul>
    {#each sessions as session (session.ID)}
      {const held = $derived(locks(session.ID) ?? NO_LOCKS)}
      <li>
        <a href={router.to("sessions", "", { session: session.ID })}>{nameOf(session)}</a>
        {#if held.Count}<Keys locks={held} {isWaiter} />{:else}<div class="faint small">{t("holdsNothing")}</div>{/if}
      </li>
    {:else}
      <li class="faint"><Empty of="session">{t("noSessions")}</Empty></li>
    {/each}
  </ul>
</section>

<style>
  li { padding: 0.6rem 1rem; overflow-wrap: anywhere; }
  ul > li + li { border-top: 1px solid var(--line); }
</style>
