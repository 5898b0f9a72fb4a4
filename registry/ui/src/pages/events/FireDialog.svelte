<script lang="ts">
  import { guard, writeDenial } from "../../lib/access/guard";
  import { path, send } from "../../lib/api";
  import { attempt } from "../../lib/toasts.svelte";
  import Dialog from "../../parts/Dialog.svelte";
  import { t } from "./words";

  let { open = $bindable(false) }: { open?: boolean } = $props();

  let name = $state("");
  let payload = $state("");
  let node = $state("");
  let service = $state("");
  let tag = $state("");

  async function fire(event: SubmitEvent): Promise<void> {
    event.preventDefault();
    const query = { node: node || undefined, service: service || undefined, tag: (service && tag) || undefined };
    const sent = () => send("PUT", path("/v1/event/fire", name.trim()), query, new TextEncoder().encode(payload));
    if (await attempt(sent, t("fired", { name }))) open = false;
  }
</script>

<Dialog bind:open title={t("fire")}>
  <form id="fire" onsubmit={fire}>
    <label>{t("name")}<input required bind:value={name} autocomplete="off" /></label>
    <label>{t("payload")}<textarea rows="3" class="mono" bind:value={payload} placeholder={t("payloadAbout")}></textarea></label>
    <details>
      <summary>{t("only")} <small class="faint">{t("patterns")}</small></summary>
      <label>{t("nodeFilter")}<input class="mono" bind:value={node} autocomplete="off" /></label>
      <label>{t("serviceFilter")}<input class="mono" bind:value={service} autocomplete="off" /></label>
      <label>{t("tagFilter")}<input class="mono" bind:value={tag} disabled={!service} autocomplete="off" /></label>
    </details>
  </form>
  {#snippet actions()}
    <button class="button" onclick={() => (open = false)}>{t("cancel")}</button>
    <button class="button main" form="fire" {@attach guard(name && writeDenial("event", name))}>{t("fireIt")}</button>
  {/snippet}
</Dialog>

<style>
  form, details[open] { display: grid; gap: 0.8rem; }
  label { display: grid; gap: 0.2rem; font-weight: 550; }
  input, textarea { width: 100%; font-weight: 400; }
  summary { cursor: pointer; }
</style>
