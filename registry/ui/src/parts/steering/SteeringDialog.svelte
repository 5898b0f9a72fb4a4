<script lang="ts">
  import { untrack } from "svelte";
  import { ApiError, send } from "../../lib/api";
  import { Draft } from "../../lib/draft.svelte";
  import { typedDuration } from "../../lib/durations";
  import { problemText } from "../../lib/refusals";
  import type { Api } from "../../lib/schema";
  import { inPlace, say } from "../../lib/toasts.svelte";
  import { t as catalogText } from "../catalog/words";
  import Dialog from "../Dialog.svelte";
  import Notice from "../Notice.svelte";
  import { DRAINS, ENDANGERED_HEADER, keyOf, maintCommand, TARGET, titleOf, WEIGHTS, type Steering } from "./steering.svelte";
  import { t } from "./words";

  /** Drains a target, ends its drain, or sets its weight. The component is created again for each. */
  const { steering }: { steering: Steering } = $props();

  const opened = untrack(() => steering.asked!);
  const { action, target: asked } = opened;
  const oldWeight = untrack(() => (action === "weight" ? steering.weightOf(asked) : undefined));
  const { fields, drop } = new Draft(`${action}/${keyOf(asked)}`, {
    target: { Service: asked.Service ?? "", ServiceID: asked.ServiceID ?? "", Node: asked.Node ?? "", Zone: asked.Zone ?? "" },
    reason: oldWeight?.Reason ?? "",
    ttl: "",
    weight: oldWeight?.Weight ?? null,
  });
  const { target, reason, weight } = $derived(fields);
  const ttl = $derived(typedDuration(fields.ttl));
  let isRunning = $state(false);
  let refusal = $state.raw<unknown>();
  const fail = inPlace((failure) => (refusal = failure));
  /** The result of an undrain after which instances stay out. The dialog stays open to show it. */
  let stillOut = $state.raw<Api["UndrainOutcomeObject"]>();

  /** The services that would have no healthy instance left. */
  const endangered = $derived(decodeURIComponent((refusal instanceof ApiError && refusal.headers?.get(ENDANGERED_HEADER)) || ""));
  const problem = $derived(problemText(refusal ?? ""));

  /** A late answer must not close the next dialog. */
  const close = () => steering.asked === opened && (steering.asked = null);
  const query = () => ({
    service: target.Service || undefined,
    "service-id": target.ServiceID || undefined,
    node: target.Node || undefined,
    zone: target.Zone || undefined,
    reason: reason || undefined,
  });
  const saySaved = (n: number) => say(t(n ? "saved" : "noMatch", { n }), { isProblem: !n });

  async function drain(force = false): Promise<void> {
    const body = { ...target, Reason: reason, ...(ttl && { TTL: ttl }) };
    saySaved((await send<Api["DrainOutcomeObject"]>("PUT", DRAINS, { force }, body)).Instances);
  }

  async function undrain(): Promise<void> {
    const outcome = await send<Api["UndrainOutcomeObject"]>("DELETE", DRAINS, query());
    if (outcome.StillOut) stillOut = outcome;
    else say(t("saved", { n: outcome.Instances }));
  }

  async function setWeight(): Promise<void> {
    const { Instances, Shadowed } = await send<Api["WeightOutcomeObject"]>("PUT", WEIGHTS, {}, { ...target, Reason: reason, Weight: weight });
    if (Shadowed) say(t("shadowed", { n: Instances, shadowed: Shadowed }), { isProblem: true });
    else saySaved(Instances);
  }

  async function resetWeight(): Promise<void> {
    say(t("saved", { n: (await send<Api["WeightOutcomeObject"]>("DELETE", WEIGHTS, query())).Instances }));
  }

  async function run(write: () => Promise<void>): Promise<void> {
    isRunning = true;
    try {
      await write();
      drop();
      steering.reload();
      if (!stillOut) close();
    } catch (failure) {
      fail(failure);
    }
    isRunning = false;
  }

  const WRITES = { drain, undrain, weight: setWeight };
</script>

<Dialog bind:open={() => true, (isOpen) => isOpen || close()} isBusy={isRunning} title={t(action)}>
  {#if stillOut}
    <Notice kind="warn" title={t("stillOut", { out: stillOut.StillOut, n: stillOut.Instances })}>
      {#each stillOut.Obstacles as obstacle}
        <p>
          <strong>{titleOf(obstacle)}</strong>:
          {#if obstacle.Kind === "drain"}{t("otherDrain")}{:else}{t("endOn", { node: obstacle.Node })} <code>{maintCommand(obstacle)}</code>{/if}
        </p>
      {/each}
    </Notice>
  {:else}
    <form id="steering" class="stack" oninput={() => (refusal = undefined)} onsubmit={(event) => (event.preventDefault(), run(WRITES[action]))}>
      <div class="two">
        {#if action === "weight"}
          <label class="field">{t("weight")}<input type="number" min="1" max="65535" required bind:value={fields.weight} /></label>
        {/if}
        <label class="field">{catalogText("reason")}<input bind:value={fields.reason} placeholder={catalogText("reasonHint")} /></label>
        {#if action === "drain"}<label class="field">{t("ttl")}<input bind:value={fields.ttl} placeholder={t("never")} /></label>{/if}
      </div>
      <fieldset class="two" disabled={action === "undrain" || Boolean(oldWeight)}>
        <legend class="faint">{t("target")}</legend>
        {#each TARGET as name (name)}<label class="field">{t(name)}<input bind:value={fields.target[name]} onchange={() => (target[name] = target[name].trim())} placeholder={t("any")} /></label>{/each}
      </fieldset>
    </form>
  {/if}
  {#snippet actions()}
    {#if stillOut}
      <button class="button main" onclick={close}>{t("close")}</button>
    {:else}
      {#if problem}<div class="problem"><Notice kind="bad" title={endangered ? t("last") : catalogText("failed")}>{endangered || problem}</Notice></div>{/if}
      <!-- Not in the place of the main button, where a double click would press it. -->
      {#if endangered}
        <button class="button danger" disabled={isRunning} onclick={() => run(() => drain(true))}>{t("force")}</button>
      {:else if oldWeight}
        <button class="button danger" disabled={isRunning} onclick={() => run(resetWeight)}>{t("reset")}</button>
      {/if}
      <button class="button push" onclick={() => (drop(), close())}>{catalogText("cancel")}</button>
      <button class="button main" form="steering" disabled={isRunning}>{t(action === "weight" ? "save" : action)}</button>
    {/if}
  {/snippet}
</Dialog>

<style>
  .two { display: grid; grid-template-columns: repeat(2, minmax(0, 1fr)); gap: 0.6rem 0.8rem; }
  fieldset { min-width: 0; margin: 0; padding: 0.4rem 0.8rem 0.8rem; border: 1px solid var(--line); border-radius: var(--radius); }
  input:disabled { border-color: transparent; background: var(--hover); }
  p { overflow-wrap: anywhere; }
  .problem { width: 100%; }
</style>
