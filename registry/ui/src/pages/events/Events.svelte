<script lang="ts">
  import { guard, writeDenial } from "../../lib/access/guard";
  import { agent } from "../../lib/agent.svelte";
  import { request } from "../../lib/api";
  import { Latest } from "../../lib/connection.svelte";
  import { router } from "../../lib/router.svelte";
  import Denied from "../../parts/access/Denied.svelte";
  import Empty from "../../parts/access/Empty.svelte";
  import Icon from "../../parts/Icon.svelte";
  import Notice from "../../parts/Notice.svelte";
  import EventRow from "./EventRow.svelte";
  import FireDialog from "./FireDialog.svelte";
  import { payloadOf } from "./payload";
  import { t } from "./words";
  import type { UserEvent } from "./event";

  interface Events {
    list: UserEvent[];
    /** A 64-bit hash, too large for a JavaScript number. */
    index: string;
  }

  /** The list of events has no stream, so the page uses blocking reads of this length. */
  const WAIT = "5m";
  const events: Latest<Events> = new Latest(async (signal, last) => {
    const query = last && { index: last.index, wait: WAIT };
    const response = await request("/v1/event/list", query, { signal });
    const list: UserEvent[] = await response.json();
    if (!events.value) for (const event of list) old.add(event.ID);
    return { list, index: response.headers.get("X-Consul-Index") ?? "" };
  });

  /** Events that were there when the page was opened. */
  const old = new Set<string>();

  const all = $derived(
    (events.value?.list ?? []).map((event) => ({ event, payload: payloadOf(event.Payload) })).reverse(),
  );

  const text = $derived(router.place.query.get("filter") ?? "");
  const shown = $derived(
    all.filter(({ event, payload }) => `${event.Name}\n${payload.text}`.toLowerCase().includes(text.toLowerCase().trim())),
  );

  let isFiring = $state(false);
</script>

<div class="head">
  <h1>{t("title")}</h1>
  <span class="faint cut">{agent.node && t("about", { node: agent.node })}</span>
  <input class="push" type="search" placeholder={t("search")} aria-label={t("search")} value={text} oninput={(event) => router.filter("filter", event.currentTarget.value)} />
  <button class="button main" {@attach guard(writeDenial("event", "", "some"))} onclick={() => (isFiring = true)}><Icon name="events" size={16} />{t("fire")}</button>
</div>
<div class="stack">
  <Denied />
  {#if router.place.datacenter !== agent.datacenter}
    <Notice kind="warn" title={t("elsewhere", { datacenter: agent.datacenter })} />
  {/if}
  {#if shown.length}
    <ul class="card">
      {#each shown as { event, payload } (event.ID)}
        <EventRow {event} {payload} isNew={!old.has(event.ID)} />
      {/each}
    </ul>
  {:else if all.length}
    <Notice title={t("nothing")}>{t("nothingAbout")}</Notice>
  {:else if events.value}
    <Empty of="event"><Notice title={t("none")} icon="events">{t("noneAbout")}</Notice></Empty>
  {/if}
</div>
{#if isFiring}<FireDialog bind:open={isFiring} />{/if}

<style>
  input { width: min(18rem, 100%); }
</style>
