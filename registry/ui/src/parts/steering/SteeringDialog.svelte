<script lang="ts">
  import { untrack } from "svelte";
  import { ApiError } from "../../lib/api";
  import { Draft } from "../../lib/draft.svelte";
  import { typedDuration } from "../../lib/durations";
  import type { Api } from "../../lib/schema";
  import { Seen } from "../../lib/seen.svelte";
  import { say } from "../../lib/toasts.svelte";
  import { Writer, type Send } from "../../lib/write.svelte";
  import { t as catalogText } from "../catalog/words";
  import Dialog from "../Dialog.svelte";
  import Notice from "../Notice.svelte";
  import WriteProblem from "../WriteProblem.svelte";
  import { DRAINS, ENDANGERED_HEADER, factsOf, keyOf, maintCommand, read, rowOf, TARGET, titleOf, WEIGHTS, type Drain, type Steering, type Weight } from "./steering.svelte";
  import { t } from "./words";

  /** Drains a target, ends its drain, or sets its weight. The component is created again for each. */
  const { steering }: { steering: Steering } = $props();

  const opened = untrack(() => steering.asked!);
  const { action, target: asked } = opened;
  const kind = action === "weight" ? "weight" : "drain";
  const shownRows = untrack(() => steering.value?.rows ?? []);
  const oldWeight = action === "weight" ? rowOf(shownRows, "weight", asked) : undefined;
  const { fields, drop } = new Draft(`${action}/${keyOf(asked)}`, {
    target: { Service: asked.Service ?? "", ServiceID: asked.ServiceID ?? "", Node: asked.Node ?? "", Zone: asked.Zone ?? "" },
    reason: oldWeight?.Reason ?? "",
    ttl: "",
    weight: oldWeight?.Weight ?? opened.weight ?? null,
  });
  const { target, reason, weight } = $derived(fields);
  const ttl = $derived(typedDuration(fields.ttl));
  const writer = new Writer();
  const readRows = async () => (await read()).rows;
  const seen = new Seen(shownRows, readRows, (before, now) => rowOf(before, kind, target)?.Time === rowOf(now, kind, target)?.Time);
  /** What the write replaces or ends. */
  const present = $derived(rowOf(seen.value, kind, target));
  /** The result of an undrain after which instances stay out. The dialog stays open to show it. */
  let stillOut = $state.raw<Api["UndrainOutcomeObject"]>();

  /** The services that would have no healthy instance left. */
  const endangered = $derived(decodeURIComponent((writer.error instanceof ApiError && writer.error.headers?.get(ENDANGERED_HEADER)) || ""));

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

  async function drain(send: Send, force = false): Promise<void> {
    const body = { ...target, Reason: reason, ...(ttl && { TTL: ttl }) };
    saySaved((await send<Api["DrainOutcomeObject"]>("PUT", DRAINS, { force }, body)).Instances);
  }

  async function undrain(send: Send): Promise<void> {
    const outcome = await send<Api["UndrainOutcomeObject"]>("DELETE", DRAINS, query());
    if (outcome.StillOut) stillOut = outcome;
    else say(t("saved", { n: outcome.Instances }));
  }

  async function setWeight(send: Send): Promise<void> {
    const { Instances, Shadowed } = await send<Api["WeightOutcomeObject"]>("PUT", WEIGHTS, {}, { ...target, Reason: reason, Weight: weight });
    if (Shadowed) say(t("shadowed", { n: Instances, shadowed: Shadowed }), { isProblem: true });
    else saySaved(Instances);
  }

  async function resetWeight(send: Send): Promise<void> {
    say(t("saved", { n: (await send<Api["WeightOutcomeObject"]>("DELETE", WEIGHTS, query())).Instances }));
  }

  /** `wanted` has the fields that the target's drain or weight gets, and is null if that ends. */
  function run(send: (send: Send) => Promise<void>, wanted: Partial<Drain | Weight> | null): void {
    const [written, replaced] = [{ ...target }, present];
    void writer.run({
      seen,
      send,
      async isMade() {
        const stored = rowOf(await readRows(), kind, written);
        if (!wanted || !stored) return !wanted && !stored;
        return stored.Time !== replaced?.Time && Object.entries(wanted).every(([name, value]) => Reflect.get(stored, name) === value);
      },
      done() {
        drop();
        steering.reload();
        if (!stillOut) close();
      },
    });
  }

  const drainAnyway = () => run((send) => drain(send, true), { Reason: reason });

  function onsubmit(event: SubmitEvent): void {
    event.preventDefault();
    if (action === "drain") run(drain, { Reason: reason });
    else if (action === "undrain") run(undrain, null);
    else run(setWeight, { Reason: reason, Weight: weight! });
  }
</script>

<Dialog bind:open={() => true, (isOpen) => isOpen || close()} isBusy={writer.isRunning} title={t(action)}>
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
    <form id="steering" class="stack" oninput={() => writer.setback === "failed" && writer.reset()} {onsubmit}>
      {#if present}
        <p>{t("present")} <strong>{present.Kind === "weight" ? `${t("weight")} ${present.Weight}` : t("drained")}</strong> <span class="faint">{factsOf(present).join(" · ")}</span></p>
      {:else if seen.earlier}
        <p>{t("present")} <strong>{t(kind === "weight" ? "noWeight" : "noDrain")}</strong></p>
      {/if}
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
      {#if endangered}
        <div class="problem"><Notice kind="bad" title={t("last")}>{endangered}</Notice></div>
      {:else if writer.setback}
        <div class="problem"><WriteProblem {writer} refused={catalogText("failed")} /></div>
      {/if}
      {#if endangered}
        <button class="button danger" disabled={writer.isRunning} onclick={drainAnyway}>{t("force")}</button>
      {:else if present?.Kind === "weight"}
        <button class="button danger" disabled={writer.isRunning} onclick={() => run(resetWeight, null)}>{t("reset")}</button>
      {/if}
      <button class="button push" onclick={() => (drop(), close())}>{catalogText("cancel")}</button>
      <button class="button main" form="steering" disabled={writer.isRunning}>{t(action === "weight" ? "save" : action)}</button>
    {/if}
  {/snippet}
</Dialog>

<style>
  .two { display: grid; grid-template-columns: repeat(2, minmax(0, 1fr)); gap: 0.6rem 0.8rem; }
  fieldset { min-width: 0; margin: 0; padding: 0.4rem 0.8rem 0.8rem; border: 1px solid var(--line); border-radius: var(--radius); }
  input:disabled { border-color: transparent; background: var(--hover); }
  p { overflow-wrap: anywhere; }
  .problem { width: 100%; }
  @media (max-width: 40rem) {
    form > div.two { grid-template-columns: minmax(0, 1fr); }
  }
</style>
