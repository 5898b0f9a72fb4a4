<script lang="ts">
  import { guard, writeDenial } from "../../lib/access/guard";
  import { path, send } from "../../lib/api";
  import { Draft } from "../../lib/draft.svelte";
  import { attempt } from "../../lib/toasts.svelte";
  import Dialog from "../../parts/Dialog.svelte";
  import { t } from "./words";

  let { open = $bindable(false) }: { open?: boolean } = $props();

  const { fields, drop } = new Draft("event", { name: "", payload: "", node: "", service: "", tag: "" });
  const { name, payload, node, service, tag } = $derived(fields);
  /** A filter that came back with the draft must be visible. */
  const hadFilter = Boolean(fields.node || fields.service);
  let isFiring = $state(false);

  function finish(): void {
    drop();
    open = false;
  }

  async function fire(event: SubmitEvent): Promise<void> {
    event.preventDefault();
    if (isFiring) return;
    isFiring = true;
    const query = { node: node || undefined, service: service || undefined, tag: (service && tag) || undefined };
    const sent = () => send("PUT", path("/v1/event/fire", name.trim()), query, new TextEncoder().encode(payload));
    if (await attempt(sent, t("fired", { name }))) finish();
    isFiring = false;
  }
</script>

<Dialog bind:open title={t("fire")} isBusy={isFiring}>
  <form id="fire" onsubmit={fire}>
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
    <button class="button main" form="fire" {@attach guard(name && writeDenial("event", name))}>{t("fireIt")}</button>
  {/snippet}
</Dialog>

<style>
  form, details[open] { display: grid; gap: 0.8rem; }
  label { display: grid; gap: 0.2rem; font-weight: 550; }
  input, textarea { width: 100%; font-weight: 400; }
  summary { cursor: pointer; }
</style>
