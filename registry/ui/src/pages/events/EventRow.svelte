<script lang="ts">
  import Ago from "../../parts/Ago.svelte";
  import type { UserEvent } from "./event";
  import type { Payload } from "./payload";
  import { t } from "./words";

  /** Events have no timestamp. The arrival time is shown for events received while the page is open. */
  const { event, payload, isNew }: { event: UserEvent; payload: Payload; isNew: boolean } = $props();

  const arrived = new Date();

  const filters = $derived(
    [
      event.NodeFilter && t("nodes", { filter: event.NodeFilter }),
      event.ServiceFilter && t("services", { filter: event.ServiceFilter }),
      event.TagFilter && t("tags", { filter: event.TagFilter }),
    ].filter(Boolean),
  );
</script>

<li class={{ changed: isNew }}>
  <strong>{event.Name}</strong>
  <div class="payload">
    {#if payload.text}
      <pre title={payload.isBinary ? t("binary") : undefined}>{payload.text}</pre>
    {:else}
      <span class="faint">{t("noPayload")}</span>
    {/if}
    {#if filters.length}<p class="faint small">{t("for")} {filters.join(", ")}</p>{/if}
  </div>
  <span class="faint small">{#if isNew}<Ago at={arrived} />{/if}</span>
</li>

<style>
  li { display: grid; grid-template-columns: minmax(0, 14rem) minmax(0, 1fr) max-content; gap: 0.2rem 1rem; align-items: baseline; padding: 0.6rem 1rem; }
  li + :global(li) { border-top: 1px solid var(--line); }
  strong { overflow-wrap: anywhere; }
  pre { max-height: 9rem; overflow: auto; }
  @media (max-width: 40rem) {
    li { grid-template-columns: minmax(0, 1fr) max-content; padding: 0.6rem 0.75rem; }
    .payload { grid-row: 2; grid-column: 1 / -1; }
  }
</style>
