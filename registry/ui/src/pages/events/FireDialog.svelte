<script lang="ts">
  import { guard, writeDenial } from "../../lib/access/guard";
  import { agent } from "../../lib/agent.svelte";
  import { get, path } from "../../lib/api";
  import { Draft } from "../../lib/draft.svelte";
  import { router } from "../../lib/router.svelte";
  import { say } from "../../lib/toasts.svelte";
  import { randomId, Writer } from "../../lib/write.svelte";
  import Dialog from "../../parts/Dialog.svelte";
  import WriteProblem from "../../parts/WriteProblem.svelte";
  import type { UserEvent } from "./event";
  import { t } from "./words";

  let { open = $bindable(false) }: { open?: boolean } = $props();

  const { fields, drop } = new Draft("event", { name: "", payload: "", node: "", service: "", tag: "" });
  const { name, payload, node, service, tag } = $derived(fields);
  /** A filter that came back with the draft must be visible. */
  const hadFilter = Boolean(fields.node || fields.service);
  const writer = new Writer();

  function finish(): void {
    drop();
    open = false;
  }

  function fire(event: SubmitEvent): void {
    event.preventDefault();
    const query = { id: randomId(), node: node || undefined, service: service || undefined, tag: (service && tag) || undefined };
    const fired = name.trim();
    // An agent lists only the events that are meant for it.
    const isListed = !node && !service && router.place.datacenter === agent.datacenter;
    void writer.run({
      seen: null,
      send: (send) => send("PUT", path("/v1/event/fire", fired), query, new TextEncoder().encode(payload)),
      async isMade() {
        const { value } = await get<UserEvent[]>("/v1/event/list", { name: fired });
        return value.some(({ ID }) => ID === query.id) || (isListed ? false : undefined);
      },
      done: () => (say(t("fired", { name: fired })), finish()),
    });
  }
</script>

<Dialog bind:open title={t("fire")} isBusy={writer.isRunning}>
  <form id="fire" onsubmit={fire}>
    <WriteProblem {writer} />
    <label>{t("name")}<input required bind:value={fields.name} autocomplete="off" /></label>
    <label>{t("payload")}<textarea rows="3" class="mono" bind:value={fields.payload} placeholder={t("payloadAbout")}></textarea></label>
    <details open={hadFilter}>
      <summary>{t("only")} <small class="faint">{t("patterns")}</small></summary>
      <label>{t("nodeFilter")}<input class="mono" bind:value={fields.node} autocomplete="off" /></label>
      <label>{t("serviceFilter")}<input class="mono" bind:value={fields.service} autocomplete="off" /></label>
      <label>{t("tagFilter")}<input class="mono" bind:value={fields.tag} disabled={!service} autocomplete="off" /></label>
    </details>
  </form>
  {#snippet actions()}
    <button class="button" onclick={finish}>{t("cancel")}</button>
    <button class="button main" form="fire" disabled={writer.isRunning} {@attach guard(name && writeDenial("event", name))}>{t("fireIt")}</button>
  {/snippet}
</Dialog>

<style>
  form, details[open] { display: grid; gap: 0.8rem; }
  label { display: grid; gap: 0.2rem; font-weight: 550; }
  input, textarea { width: 100%; font-weight: 400; }
  summary { cursor: pointer; }
</style>
