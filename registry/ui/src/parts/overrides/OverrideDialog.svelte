<script lang="ts">
  import { untrack } from "svelte";
  import { moment } from "../../lib/shown";
  import { say } from "../../lib/toasts.svelte";
  import { t as catalogText } from "../catalog/words";
  import Dialog from "../Dialog.svelte";
  import Notice from "../Notice.svelte";
  import { FORCE_HINT, TARGET, type Overrides } from "./overrides.svelte";
  import { t } from "./words";

  /** Edits one override. The component is created again for each. */
  const { overrides }: { overrides: Overrides } = $props();

  const old = untrack(() => overrides.edited!);
  const oldTexts = {
    AddTags: old.AddTags?.join("\n") ?? "",
    RemoveTags: old.RemoveTags?.join("\n") ?? "",
    Meta: Object.entries(old.Meta ?? {}).map((pair) => pair.join("=")).join("\n"),
  };
  const draft = $state({ ...old });
  const texts = $state({ ...oldTexts });
  let ttl = $state("");
  let isRunning = $state(false);
  let problem = $state("");
  let wasRemoval = false;

  /** The services that would have no healthy instance left. */
  const endangered = $derived(problem.endsWith(FORCE_HINT) ? problem.slice(problem.indexOf(":") + 2, -FORCE_HINT.length) : "");

  const close = () => (overrides.edited = null);
  const lines = (text: string) => text.split("\n").map((line) => line.trim()).filter(Boolean);

  function pair(line: string): [string, string] {
    const at = line.indexOf("=");
    if (at < 1) throw new Error(t("noPair", { line }));
    return [line.slice(0, at), line.slice(at + 1)];
  }

  /** Only changed texts are parsed, because a stored value may have several lines. */
  const edited = () => ({
    ...draft,
    ...(texts.AddTags !== oldTexts.AddTags && { AddTags: lines(texts.AddTags) }),
    ...(texts.RemoveTags !== oldTexts.RemoveTags && { RemoveTags: lines(texts.RemoveTags) }),
    ...(texts.Meta !== oldTexts.Meta && { Meta: Object.fromEntries(lines(texts.Meta).map(pair)) }),
    ...(ttl && { ExpiresAt: "", TTL: ttl }),
  });

  async function save({ force = false, isRemoval = false } = {}): Promise<void> {
    isRunning = true;
    wasRemoval = isRemoval;
    try {
      const body = isRemoval ? Object.fromEntries(TARGET.map((name) => [name, old[name]])) : edited();
      const { Instances, Drained } = await overrides.save(body, force);
      if (!Instances && !old.ModifyIndex) say(t("noMatch"), { isProblem: true });
      else say(t(Drained && !body.Drained ? "stillDrained" : "saved", { n: Instances, drained: Drained }));
      close();
    } catch (failure) {
      problem = failure instanceof Error ? failure.message : String(failure);
    }
    isRunning = false;
  }
</script>

<Dialog bind:open={() => true, () => isRunning || close()} title={t("override")}>
  <form id="override" class="stack" oninput={() => (problem = "")} onsubmit={(event) => (event.preventDefault(), save())}>
    <div class="two">
      <label class="field">{catalogText("reason")}<input bind:value={draft.Reason} placeholder={catalogText("reasonHint")} /></label>
      <label class="field">
        {t("ttl")}<input bind:value={ttl} placeholder={old.ExpiresAt ? t("until", { time: moment(Date.parse(old.ExpiresAt)) }) + t("orNever") : t("never")} />
      </label>
    </div>
    <fieldset class="two" disabled={Boolean(old.ModifyIndex)}>
      <legend class="faint">{t("target")}</legend>
      {#each TARGET as name (name)}<label class="field">{t(name)}<input bind:value={draft[name]} placeholder={t("any")} /></label>{/each}
    </fieldset>
    <label class="choice"><input type="checkbox" bind:checked={draft.Drained} />{t("drainedAbout")}</label>
    <details open={!old.Drained || typeof old.Weight === "number" || Object.values(oldTexts).some(Boolean)}>
      <summary>{t("settings")}</summary>
      <div class="two">
        <label class="field">{t("weight")}<input type="number" min="0" max="65535" bind:value={draft.Weight} placeholder={t("registered")} /></label>
        {#each ["Meta", "AddTags", "RemoveTags"] as const as name (name)}
          <label class="field">{t(name)}<textarea rows="2" bind:value={texts[name]} placeholder={t(name === "Meta" ? "pairs" : "lines")}></textarea></label>
        {/each}
      </div>
    </details>
  </form>
  {#snippet actions()}
    {#if problem}<div class="problem"><Notice kind="bad" title={endangered ? t("last") : catalogText("failed")}>{endangered || problem}</Notice></div>{/if}
    <!-- Not in the place of Save, where a double click would press it. -->
    {#if endangered}
      <button class="button danger" disabled={isRunning} onclick={() => save({ force: true, isRemoval: wasRemoval })}>{t("force")}</button>
    {:else if old.ModifyIndex}
      <button class="button danger" disabled={isRunning} onclick={() => save({ isRemoval: true })}>{t("remove")}</button>
    {/if}
    <button class="button push" disabled={isRunning} onclick={close}>{catalogText("cancel")}</button>
    <button class="button main" form="override" disabled={isRunning}>{t("save")}</button>
  {/snippet}
</Dialog>

<style>
  .two { display: grid; grid-template-columns: repeat(2, minmax(0, 1fr)); gap: 0.6rem 0.8rem; }
  fieldset { min-width: 0; margin: 0; padding: 0.4rem 0.8rem 0.8rem; border: 1px solid var(--line); border-radius: var(--radius); }
  input:disabled { border-color: transparent; background: var(--hover); }
  summary { margin-bottom: 0.4rem; cursor: pointer; }
  .problem { width: 100%; }
</style>
