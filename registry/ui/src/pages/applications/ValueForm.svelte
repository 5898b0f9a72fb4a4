<script lang="ts">
  import { untrack } from "svelte";
  import { guard } from "../../lib/access/guard";
  import { Draft } from "../../lib/draft.svelte";
  import { withLineEndsOf } from "../../lib/value";
  import Notice from "../../parts/Notice.svelte";
  import { changeDenial, overriddenFor, stampOf, textOf, valueDraft, type Proposal, type Setting } from "./releases";
  import { t } from "./words";

  /**
   * Edits a value as an override, or adds a value if there is no `setting`. `profiles` are those that the table shows.
   * Create it again when the setting changes: an untouched form then has the new value, and a draft warns.
   */
  const { app, profiles, setting, propose }: { app: string; profiles: string[]; setting?: Setting & { name: string }; propose: (proposal: Proposal) => void } = $props();

  const old = untrack(() => setting);
  const original = typeof old?.Value === "string" ? old.Value : "";
  // A text field turns every line end into LF. A text whose line ends cannot be restored is edited as JSON.
  const isText = typeof old?.Value === "string" && withLineEndsOf(original, original.replace(/\r\n?/g, "\n")) === original;
  const stamp = old ? stampOf(old) : "";

  const draft = new Draft(untrack(() => valueDraft(app, profiles, old?.name)), {
    name: old?.name ?? "",
    value: !old || old.Masked ? "" : isText ? original : textOf(old.Value, 2),
    type: !old || old.Masked || isText ? ("text" as const) : ("json" as const),
    isSecret: Boolean(old?.Masked),
    profile: (old && overriddenFor(old)) ?? untrack(() => profiles.at(-1)) ?? "",
    base: stamp,
  });
  const { fields } = draft;
  const { name, value, type, isSecret, profile } = $derived(fields);

  function onsubmit(event: SubmitEvent): void {
    event.preventDefault();
    const set = { Application: app, Profile: profile, Name: name.trim(), Value: withLineEndsOf(original, value), Type: isSecret ? "" : type, Secret: isSecret } as const;
    propose({ app, title: t("setName", { name: set.Name }), body: { Set: [set] }, done: draft.drop });
  }

  /** In a value of one line, Enter submits as in any other field. Shift and Enter begin a second line. */
  function onkeydown(event: KeyboardEvent & { currentTarget: HTMLTextAreaElement }): void {
    if (event.key !== "Enter" || event.shiftKey || event.isComposing || value.includes("\n")) return;
    event.preventDefault();
    event.currentTarget.form?.querySelector("button")?.click();
  }
</script>

<form class="stack" {onsubmit}>
  {#if !old}<label class="field">{t("name")}<input class="mono" bind:value={fields.name} required maxlength="512" /></label>{:else}<p class="mono faint small">{old.name} · {old.Key}</p>{/if}
  {#if old && fields.base !== stamp}
    <Notice kind="warn" title={t("changedMeanwhile")}>{t("changedMeanwhileAbout")} {#if !old.Masked}<code>{textOf(old.Value)}</code>{/if}</Notice>
  {/if}
  {#if old?.Masked}<p class="faint">{t("secretAbout")}</p>{/if}
  <textarea class="mono" aria-label={t("value")} bind:value={fields.value} {onkeydown} required={isSecret} rows={Math.min(12, value.split("\n").length)} spellcheck="false" autocomplete="off"></textarea>
  <div class="row">
    <select aria-label={t("scope")} bind:value={fields.profile}>
      {#each profiles as each (each)}<option value={each}>{t("onlyProfile", { profile: each })}</option>{/each}
      <option value="">{t("allProfiles")}</option>
    </select>
    {#if !isSecret}
      <select aria-label={t("valueType")} bind:value={fields.type}>
        <option value="text">{t("asText")}</option>
        <option value="json">{t("asJson")}</option>
      </select>
    {/if}
    <label class="choice"><input type="checkbox" bind:checked={fields.isSecret} />{t("asSecret")}</label>
    <button class="button main" {@attach guard(changeDenial(app))}>{t("reviewChange")}</button>
    {#if draft.isChanged}<button type="button" class="button bare" onclick={draft.drop}>{t("discard")}</button>{/if}
    <span class="faint small">{t("overrideAbout")}</span>
  </div>
</form>

<style>
  form { gap: 0.5rem; padding: 0.75rem 1rem; }
  p { overflow-wrap: anywhere; }
  textarea { field-sizing: content; max-height: 20rem; resize: vertical; }
  .row { gap: 0.5rem 1rem; }
</style>
