<script lang="ts">
  import { untrack } from "svelte";
  import { guard } from "../../lib/access/guard";
  import { changeDenial, overriddenFor, textOf, type Proposal, type Setting } from "./releases";
  import { t } from "./words";

  /** Edits a value as an override, or adds a value if there is no `setting`. `profiles` are those that the table shows. */
  const { app, profiles, setting, propose }: { app: string; profiles: string[]; setting?: Setting & { name: string }; propose: (proposal: Proposal) => void } = $props();

  const old = untrack(() => setting);
  const isText = typeof old?.Value === "string";

  let name = $state(old?.name ?? "");
  let value = $state(!old || old.Masked ? "" : isText ? String(old.Value) : textOf(old.Value, 2));
  let type = $state<"text" | "json">(!old || old.Masked || isText ? "text" : "json");
  let isSecret = $state(Boolean(old?.Masked));
  let profile = $state((old && overriddenFor(old)) ?? untrack(() => profiles.at(-1)) ?? "");

  function onsubmit(event: SubmitEvent): void {
    event.preventDefault();
    const set = { Application: app, Profile: profile, Name: name.trim(), Value: value, Type: isSecret ? "" : type, Secret: isSecret } as const;
    propose({ app, title: t("setName", { name: set.Name }), body: { Set: [set] } });
  }

  /** In a value of one line, Enter submits as in any other field. Shift and Enter begin a second line. */
  function onkeydown(event: KeyboardEvent & { currentTarget: HTMLTextAreaElement }): void {
    if (event.key !== "Enter" || event.shiftKey || event.isComposing || value.includes("\n")) return;
    event.preventDefault();
    event.currentTarget.form?.querySelector("button")?.click();
  }
</script>

<form class="stack" {onsubmit}>
  {#if !old}<label class="field">{t("name")}<input class="mono" bind:value={name} required maxlength="512" /></label>{/if}
  {#if old?.Masked}<p class="faint">{t("secretAbout")}</p>{/if}
  <textarea class="mono" aria-label={t("value")} bind:value {onkeydown} required={isSecret} rows={Math.min(12, value.split("\n").length)} spellcheck="false" autocomplete="off"></textarea>
  <div class="row">
    <select aria-label={t("scope")} bind:value={profile}>
      {#each profiles as each (each)}<option value={each}>{t("onlyProfile", { profile: each })}</option>{/each}
      <option value="">{t("allProfiles")}</option>
    </select>
    {#if !isSecret}
      <select aria-label={t("valueType")} bind:value={type}>
        <option value="text">{t("asText")}</option>
        <option value="json">{t("asJson")}</option>
      </select>
    {/if}
    <label class="choice"><input type="checkbox" bind:checked={isSecret} />{t("asSecret")}</label>
    <button class="button main" {@attach guard(changeDenial(app))}>{t("reviewChange")}</button>
    <span class="faint small">{t("overrideAbout")}</span>
  </div>
</form>

<style>
  form { gap: 0.5rem; padding: 0.75rem 1rem; }
  textarea { field-sizing: content; max-height: 20rem; resize: vertical; }
  .row { gap: 0.5rem 1rem; }
</style>
