<script lang="ts">
  import { untrack } from "svelte";
  import { guard, writeDenial } from "../../lib/access/guard";
  import { agent } from "../../lib/agent.svelte";
  import { Draft } from "../../lib/draft.svelte";
  import { router } from "../../lib/router.svelte";
  import { haveSameIndex, Seen } from "../../lib/seen.svelte";
  import { say } from "../../lib/toasts.svelte";
  import { randomId, Writer } from "../../lib/write.svelte";
  import Dialog from "../../parts/Dialog.svelte";
  import Notice from "../../parts/Notice.svelte";
  import WriteProblem from "../../parts/WriteProblem.svelte";
  import Code from "../../parts/code/Code.svelte";
  import Difference from "../../parts/code/Difference.svelte";
  import { fieldsOf, lifetimeOf, matches, objectOf, outlineOf } from "./fields";
  import Links from "./Links.svelte";
  import { find, idOf, isBuiltIn, isOwn, list, write, type AclObject, type Kind } from "./objects";
  import WhatIf from "./WhatIf.svelte";
  import { t } from "./words";

  /** Edits a token, policy or role, and shows the difference before saving. `item` is empty for a new one. */
  const { kind, item, draftName, onSaved, onGone }: {
    kind: Kind;
    item: AclObject;
    draftName: string;
    onSaved?: (stored: AclObject) => void;
    onGone?: () => void;
  } = $props();

  const EXAMPLE = 'key_prefix "config/" { policy = "read" }';

  const initial = untrack(() => item);
  const id = idOf(initial);
  /** `base` is the version that the user began to edit. The lifetime and the expiry are for a token that must be created again. */
  const { fields, drop } = untrack(
    () => new Draft(draftName, { ...fieldsOf(initial), lifetime: lifetimeOf(initial), expiry: initial.ExpirationTime ?? "", base: initial.ModifyIndex ?? 0 }),
  );
  const isRecreated = !id && fields.base > 0;
  const hasExpired = Date.parse(fields.expiry) <= Date.now() + agent.aheadMs;
  const seen = new Seen<AclObject | null>(initial, () => find(kind, id), haveSameIndex);
  /** The version that the user compares with. */
  const saved = $derived(seen.value ?? initial);
  let isReviewing = $state(false);
  const writer = new Writer(() => isReviewing);
  $effect(() => void (seen.value || onGone?.()));

  const edited = $derived(objectOf(kind, fields, saved));
  const isChanged = $derived(outlineOf(edited) !== outlineOf(saved));

  function leave(to: string): void {
    router.go(router.to("access", to ? `${kind}/${to}` : kind), { replace: true });
    drop();
  }

  function review(event: SubmitEvent): void {
    event.preventDefault();
    if (writer.setback === "failed") writer.reset();
    isReviewing = true;
  }

  /** A new token gets its ID here, so that it is found after a lost response, and never made twice. */
  const accessor = untrack(() => (kind === "tokens" && !id ? randomId() : undefined));

  async function storedAs({ Name }: AclObject): Promise<AclObject | null> {
    const storedId = id || accessor || (await list(kind)).find((each) => each.Name === Name)?.ID;
    return storedId ? find(kind, storedId) : null;
  }

  function save(): void {
    const sent = $state.snapshot(accessor ? { ...edited, AccessorID: accessor } : edited);
    let stored: AclObject | null;
    void writer.run({
      seen: id ? seen : null,
      send: async (send) => (stored = await write(send, kind, id, sent)),
      isMade: async () => !!(stored = await storedAs(sent)) && matches(stored, sent),
      done() {
        onSaved?.(stored!);
        leave(idOf(stored!));
        say(t("saved"));
      },
    });
  }
</script>

{#snippet hinted(name: "name" | "datacenters" | "services" | "nodes" | "templates" | "lifetime")}
  <div class="field">
    <label for={name}>{t(name)}</label>
    <input id={name} aria-describedby="{name}-hint" required={name === "name"} autocomplete="off" autocapitalize="off" spellcheck="false" bind:value={fields[name]} />
    <small id="{name}-hint" class="faint">{t(`${name}Hint`)}</small>
  </div>
{/snippet}

{#if isRecreated}
  <Notice kind="warn" title={t(hasExpired ? "expiredWhileEditing" : "goneWhileEditing")}>{t(kind === "tokens" ? "newTokenAbout" : "newIdAbout")}</Notice>
{:else if id && item.ModifyIndex !== fields.base && !writer.isRunning}
  <Notice kind="warn" title={t("conflict")}>{t("behindAbout")}</Notice>
{/if}
<form class="card stack" onsubmit={review} {@attach (form) => form.querySelector("input")?.focus()}>
  <div class="columns">
    {#if kind !== "tokens"}{@render hinted("name")}{/if}
    <label class="field">{t("description")}<input autocomplete="off" bind:value={fields.description} /></label>
    {#if kind === "tokens" && !id}{@render hinted("lifetime")}{/if}
  </div>
  {#if kind !== "policies"}
    <div class="columns">
      <Links kind="policies" bind:chosen={fields.policies} />
      {#if kind === "tokens"}<Links kind="roles" bind:chosen={fields.roles} />{/if}
    </div>
    <div class="columns">{@render hinted("services")}{@render hinted("nodes")}</div>
    {@render hinted("templates")}
    {#if kind === "tokens" && !id}<label class="choice"><input type="checkbox" bind:checked={fields.isLocal} />{t("local")}</label>{/if}
  {:else if !isBuiltIn(initial)}
    <div class="field">
      {t("rules")}
      <div class="editor"><Code text={fields.rules} format="hcl" label={t("rules")} takesFocus={false} onEdit={(text) => (fields.rules = text)} /></div>
      <small class="faint">{t("rulesHint")} <code>{EXAMPLE}</code></small>
    </div>
    {@render hinted("datacenters")}
  {/if}
  <div class="row">
    <button type="button" class="button push" onclick={() => leave(id)}>{t(isChanged ? "discard" : "cancel")}</button>
    <button class="button main" disabled={!isChanged && !writeDenial("acl")} {@attach guard(writeDenial("acl"))}>{t("review")}</button>
  </div>
</form>
{#if kind === "policies" && fields.rules}<WhatIf subject={{ Rules: fields.rules }} />{/if}

<Dialog wide title={t("review")} isBusy={writer.isRunning} bind:open={isReviewing}>
  <div class="stack">
    {#if writer.setback !== "changed"}<WriteProblem {writer} />{/if}
    {#if id && saved.ModifyIndex !== fields.base}<Notice kind="warn" title={t("conflict")}>{t("conflictAbout")}</Notice>{/if}
    {#if isOwn(initial)}<Notice kind="warn" title={t("ownToken")} />{/if}
    <p class="faint">{t("difference")}</p>
    <div class="difference"><Difference before={outlineOf(saved)} after={outlineOf(edited)} format="plain" label={t("difference")} /></div>
  </div>
  {#snippet actions()}
    <button class="button" onclick={() => (isReviewing = false)}>{t("cancel")}</button>
    <button class="button main" disabled={writer.isRunning} onclick={save}>{t("save")}</button>
  {/snippet}
</Dialog>

<style>
  form { padding: 1rem; }
  .field > label { font-weight: inherit; }
  .editor, .difference { border: 1px solid var(--line); border-radius: 7px; overflow: clip; }
  .editor { --editor-height: 11rem; border-color: light-dark(#868f9c, #667385); }
  .editor:focus-within { outline: 2px solid var(--accent); outline-offset: 2px; }
</style>
