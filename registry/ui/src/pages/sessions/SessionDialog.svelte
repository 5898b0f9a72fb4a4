<script lang="ts">
  import { guard, writeDenial } from "../../lib/access/guard";
  import { get, path } from "../../lib/api";
  import { router } from "../../lib/router.svelte";
  import { changedAt } from "../../lib/times";
  import type { Write } from "../../lib/write.svelte";
  import Ago from "../../parts/Ago.svelte";
  import Confirm from "../../parts/Confirm.svelte";
  import Dialog from "../../parts/Dialog.svelte";
  import Icon from "../../parts/Icon.svelte";
  import Keys from "./Keys.svelte";
  import { checksOf, delayOf, nameOf, waitsFor, type Locks, type Session } from "./session";
  import { t } from "./words";

  /** Shows a session and lets the user destroy it. */
  const { session, locks, isWaiter }: { session: Session; locks: Locks; isWaiter: (key: string) => boolean } = $props();

  const created = $derived(changedAt(session.CreateIndex));
  let isEnding = $state(false);
  let waits = $state.raw<Map<string, number>>();

  $effect(() => {
    // Without an answer only the keys are shown.
    if (locks.Count) waitsFor(session).then((found) => (waits = found), () => {});
  });

  const close = () => router.filter("session", "");

  function end(): Write {
    const { ID } = session;
    return {
      seen: null,
      send: (send) => send("PUT", path("/v1/session/destroy", ID)),
      isMade: async () => !(await get<Session[] | null>(path("/v1/session/info", ID))).value?.length,
      done: close,
    };
  }
</script>

<Dialog bind:open={() => !isEnding, (isOpen) => isOpen || isEnding || close()} title={nameOf(session)}>
  <dl>
    <dt>{t(locks.Count && locks.Keys.every(isWaiter) ? "waitsFor" : "holds")}</dt>
    <dd>{#if locks.Count}<Keys {locks} {isWaiter} {waits} />{:else}{t("nothingHeld")}{/if}</dd>
    <dt>{t("node")}</dt>
    <dd><a href={router.to("nodes", session.Node)}>{session.Node}</a></dd>
    <dt>{t("expiry")}</dt>
    <dd>{session.TTL ? t("ttl", { ttl: session.TTL }) : t("noExpiry")}</dd>
    <dt>{t("behaviour")}</dt>
    <dd>{t(session.Behavior)}</dd>
    <dt>{t("delay")}</dt>
    <dd>{delayOf(session)}</dd>
    {#if checksOf(session).length}
      <dt>{t("checks")}</dt>
      <dd>{checksOf(session).join(", ")}</dd>
    {/if}
    {#if created}
      <dt>{t("created")}</dt>
      <dd><Ago at={created} /></dd>
    {/if}
    <dt>{t("id")}</dt>
    <dd><code>{session.ID}</code></dd>
  </dl>
  {#snippet actions()}
    <button class="button danger" {@attach guard(writeDenial("session", session.Node))} onclick={() => (isEnding = true)}><Icon name="trash" size={16} />{t("end")}</button>
  {/snippet}
</Dialog>
<Confirm bind:open={isEnding} title={t("ask", { name: nameOf(session) })} action={t("end")} done={t("ended")} write={end}>
  {#if locks.Count}
    <p>{session.Behavior === "delete" ? t("willDelete") : t("willRelease", { delay: delayOf(session) })}</p>
    <Keys {locks} {isWaiter} />
  {/if}
  <p class="faint">{t("holder")}</p>
</Confirm>

<style>
  dl { display: grid; grid-template-columns: max-content minmax(0, 1fr); gap: 0.5rem 1.25rem; }
  dt { color: var(--faint); }
  dd { overflow-wrap: anywhere; }
  p + :global(ul) { margin: 0.5rem 0 0.8rem; }
</style>
