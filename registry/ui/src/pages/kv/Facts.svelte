<script lang="ts">
  import { get, path } from "../../lib/api";
  import { router } from "../../lib/router.svelte";
  import type { Api } from "../../lib/schema";
  import { bytes } from "../../lib/shown";
  import { changedAt } from "../../lib/times";
  import { words } from "../../lib/words";
  import Ago from "../../parts/Ago.svelte";
  import Icon from "../../parts/Icon.svelte";
  import { nameOf, type Entry as Change } from "../timeline/entries";
  import { authorOf, historyOf, type Version } from "./history";
  import { has } from "./plugins";
  import type { Entry } from "./store";

  /** The metadata of a key. */
  const { entry, change, size }: { entry: Entry; change?: Change; size: number } = $props();

  const t = words(
    {
      changed: "Changed",
      created: "Created",
      by: "by {author}",
      size: "Size",
      flags: "Flags",
      lock: "Locked by",
      index: "Index {index}",
    },
    {
      changed: "更改于",
      created: "创建于",
      by: "由 {author}",
      size: "大小",
      flags: "标志",
      lock: "锁定者",
      index: "索引 {index}",
    },
  );

  type Session = Api["SessionObject"];

  let session = $state.raw<Session>();
  let latest = $state.raw<Version>();
  const version = $derived(latest?.Index === entry.ModifyIndex ? latest : undefined);
  // The history has the same for longer than the timeline.
  const time = $derived(change?.Time ?? version?.Time);
  const author = $derived(nameOf(change?.Author) || (version && authorOf(version)));
  const reason = $derived(change?.Reason ?? version?.Reason);

  $effect(() => {
    session = undefined;
    if (!entry.Session) return;
    // If the request fails, only the session ID is shown.
    get<Session[]>(path("/v1/session/info", entry.Session)).then(({ value }) => (session = value[0]), () => {});
  });

  $effect(() => {
    if (has("kv")) historyOf(entry.Key, 1).then(({ Versions }) => (latest = Versions[0]), () => {});
  });
</script>

<dl>
  <div>
    <dt>{t("changed")}</dt>
    <dd title={t("index", { index: entry.ModifyIndex })}>
      {#if time}<Ago at={new Date(time)} />{:else if changedAt(entry.ModifyIndex)}<Ago index={entry.ModifyIndex} />{:else}{t("index", { index: entry.ModifyIndex })}{/if}
      {#if author}{t("by", { author })}{/if}
      {#if reason}<q>{reason}</q>{/if}
    </dd>
  </div>
  {#if entry.CreateIndex !== entry.ModifyIndex && changedAt(entry.CreateIndex)}
    <div><dt>{t("created")}</dt><dd title={t("index", { index: entry.CreateIndex })}><Ago index={entry.CreateIndex} /></dd></div>
  {/if}
  <div><dt>{t("size")}</dt><dd>{bytes(size)}</dd></div>
  {#if entry.Flags}<div><dt>{t("flags")}</dt><dd>{entry.Flags}</dd></div>{/if}
  {#if entry.Session}
    <div>
      <dt>{t("lock")}</dt>
      <dd>
        <Icon name="sessions" size={15} />
        <a href={router.to("sessions", entry.Session)}>{session?.Name || entry.Session}</a>
        {#if session}<span class="faint">{session.Node}</span>{/if}
      </dd>
    </div>
  {/if}
</dl>

<style>
  dl { display: flex; flex-wrap: wrap; gap: 0.3rem 1.75rem; }
  div { display: flex; gap: 0.5rem; min-width: 0; }
  dt { color: var(--faint); white-space: nowrap; }
  dd { display: flex; flex-wrap: wrap; align-items: center; gap: 0.3rem; min-width: 0; overflow-wrap: anywhere; }
</style>
