<script lang="ts">
  import { router } from "../../lib/router.svelte";
  import { collator } from "../../lib/shown";
  import { follow } from "../../lib/stream.svelte";
  import Empty from "../../parts/access/Empty.svelte";
  import Ago from "../../parts/Ago.svelte";
  import Icon from "../../parts/Icon.svelte";
  import LongList from "../../parts/LongList.svelte";
  import Notice from "../../parts/Notice.svelte";
  import { followWaiters } from "./semaphores.svelte";
  import SessionDialog from "./SessionDialog.svelte";
  import { nameOf, NO_LOCKS, type Locks, type Session } from "./session";
  import { t } from "./words";

  /** Sessions and their locks. The URL parameter `session` selects one. */
  const { sessions, locks } = follow<{ sessions: Session[]; locks: Locks }>({ sessions: "sessions", locks: "locks" });

  const isWaiter = followWaiters(() => locks.items);
  const holds = ({ Keys }: Locks) => !Keys.every(isWaiter);

  const text = $derived(router.place.query.get("filter") ?? "");
  const all = $derived(
    sessions.values.flat().map((session) => ({ session, locks: locks.items.get(session.ID) ?? NO_LOCKS })),
  );

  /** Sessions with locks come first. */
  const shown = $derived.by(() => {
    const wanted = text.toLowerCase().split(/\s+/).filter(Boolean);
    return all
      .filter(({ session, locks }) => {
        const texts = [session.Name, session.ID, session.Node, ...locks.Keys].join("\n").toLowerCase();
        return wanted.every((word) => texts.includes(word));
      })
      .sort(
        (a, b) =>
          Number(holds(b.locks)) - Number(holds(a.locks)) ||
          collator.compare(nameOf(a.session), nameOf(b.session)) ||
          a.session.CreateIndex - b.session.CreateIndex,
      );
  });

  const chosen = $derived(all.find(({ session }) => session.ID === router.place.query.get("session")));
</script>

<div class="head">
  <h1>{t("title")}</h1>
  <span class="faint">{sessions.ready ? t("count", { n: all.length }) : ""}</span>
  <input class="push" type="search" placeholder={t("search")} aria-label={t("search")} value={text} oninput={(event) => router.filter("filter", event.currentTarget.value)} />
</div>
{#if shown.length}
  <div class="card">
    <LongList items={shown} id={({ session }) => session.ID} label={t("title")} rowPx={60}>
      {#snippet row({ session, locks })}
        <button class={["line", sessions.changed.has(session.Node.toLowerCase()) && "changed"]} onclick={() => router.filter("session", session.ID)}>
          <span class={["sign", holds(locks) && "holds"]}><Icon name="sessions" size={16} /></span>
          <span class="what">
            <strong class="cut">{nameOf(session)}</strong>
            <span class="cut faint">
              {#if locks.Count && !holds(locks)}{t("waiter")}: <code>{locks.Keys[0]!.slice(0, -session.ID.length)}</code>
              {:else if locks.Count}<code>{locks.Keys[0]}</code>{#if locks.Count > 1}&ensp;{t("more", { n: locks.Count - 1 })}{/if}{:else}{t("nothingHeld")}{/if}
            </span>
          </span>
          <span class="node cut faint">{session.Node}</span>
          <span class="faint age"><Ago index={session.CreateIndex} /></span>
          <Icon name="next" size={14} />
        </button>
      {/snippet}
    </LongList>
  </div>
{:else if all.length}
  <Notice title={t("nothing")}>{t("nothingAbout")}</Notice>
{:else if sessions.ready}
  <Empty of="session"><Notice title={t("none")} icon="sessions">{t("noneAbout")}</Notice></Empty>
{/if}
{#if chosen}
  <SessionDialog {...chosen} {isWaiter} />
{/if}

<style>
  input { width: min(20rem, 100%); }
  .line { display: grid; grid-template-columns: max-content minmax(0, 1fr) minmax(0, 14rem) 8rem max-content; gap: 0.85rem; align-items: center; width: 100%; height: 100%; padding: 0 1rem; border: 0; background: none; text-align: left; cursor: pointer; }
  .sign { display: grid; place-items: center; width: 2rem; height: 2rem; border-radius: 8px; background: var(--hover); color: var(--faint); }
  .holds { background: var(--accent-bg); color: var(--accent); }
  .what { display: grid; min-width: 0; }
  .what code { color: var(--text); }
  .age { text-align: right; }
  .line > :global(svg) { color: var(--faint); }
  @media (max-width: 52rem) {
    .line { grid-template-columns: max-content minmax(0, 1fr) max-content; padding: 0 0.75rem; }
    .node, .age { display: none; }
  }
</style>
