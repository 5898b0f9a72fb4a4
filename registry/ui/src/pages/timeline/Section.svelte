<script lang="ts" module>
  import { Feed } from "./feed.svelte";
  import { addressOf, chosenRange, parameter } from "./filter";

  /** The feed of a service or a node, for a `Section`. */
  export const catalogFeed = (subject: () => { service: string } | { node: string }): Feed =>
    new Feed(() => ({ ...subject(), rangeMs: chosenRange("1h"), prefix: parameter("keys") && "" }), { withFailing: true });

  /** The feed of a key, or of a folder: "" or a name that ends with a slash. Keys change rarely. */
  export const keyFeed = (name: () => string): Feed =>
    new Feed(() => ({ prefix: name(), key: /(^|\/)$/.test(name()) ? undefined : name(), rangeMs: chosenRange("7d") }), { limit: 200 });
</script>

<script lang="ts">
  import { agent } from "../../lib/agent.svelte";
  import Range from "./Range.svelte";
  import View from "./View.svelte";
  import WithKeys from "./WithKeys.svelte";
  import { t } from "./words";

  /** The timeline on the page of a service, node, key or folder. The page calls `followWithTimeline`. */
  const { feed }: { feed: Feed } = $props();

  const filter = $derived(feed.filter());
</script>

{#if agent.hasTimeline}
  <section class="card" aria-label={t("title")}>
    <header>
      <h2><a href={addressOf(filter)} title={t("open")}>{t("title")}</a></h2>
      <span class="push"></span>
      {#if filter.service || filter.node}<WithKeys />{/if}
      <Range rangeMs={filter.rangeMs} />
    </header>
    <View {feed} rowsAtOnce={8} />
  </section>
{/if}
