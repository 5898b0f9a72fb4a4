<script lang="ts">
  import { guard, writeDenial } from "../../lib/access/guard";
  import { followRecoveries } from "../../lib/connection.svelte";
  import { hasDraft } from "../../lib/draft.svelte";
  import { problemText } from "../../lib/refusals";
  import { router } from "../../lib/router.svelte";
  import { Seen } from "../../lib/seen.svelte";
  import Confirm from "../../parts/Confirm.svelte";
  import Icon from "../../parts/Icon.svelte";
  import Notice from "../../parts/Notice.svelte";
  import Code from "../../parts/code/Code.svelte";
  import Difference from "../../parts/code/Difference.svelte";
  import Facts from "./Facts.svelte";
  import { outlineOf } from "./fields";
  import Form from "./Form.svelte";
  import { clone, isBuiltIn, isOwn, read, remove, titleOf, type AclObject, type Kind } from "./objects";
  import Rights from "./Rights.svelte";
  import { t } from "./words";

  /** One token, policy or role. `listed` is its entry in the list, which lacks the rules. */
  const { kind, id, listed, draftName }: { kind: Kind; id: string; listed: AclObject; draftName: string } = $props();

  let item = $state.raw<AclObject>();
  let problem = $state("");
  /** The version that the user is about to delete. */
  let seen = $state.raw<Seen<AclObject>>();
  let isCloning = $state(false);
  const isEditing = $derived(router.place.query.has("edit"));
  $effect(() => void (hasDraft(draftName) && !isEditing && router.filter("edit", "1")));
  const version = $derived(JSON.stringify(listed));

  /** The user's own save counts as seen at once. A read from before it must not bring back the old version. */
  let saves = $state(0);
  const onSaved = (stored: AclObject) => ([item, saves] = [stored, saves + 1]);

  $effect(() => {
    void version;
    followRecoveries();
    const asked = saves;
    let isCurrent = true;
    read(kind, id).then(
      (found) => isCurrent && asked === saves && ([item, problem] = [found, ""]),
      (failure) => (problem = problemText(failure)),
    );
    return () => (isCurrent = false);
  });

  async function run(): Promise<void> {
    const list = router.to("access", kind);
    await seen!.write(async ({ ModifyIndex }) => {
      // These endpoints have no check-and-set, so look for another user's change just before deleting.
      if ((await read(kind, id)).ModifyIndex !== ModifyIndex) return false;
      await remove(kind, id);
      return true;
    });
    router.go(list);
  }
</script>

<div class="row">
  <h1>{titleOf(listed)}</h1>
  {#if isBuiltIn(listed)}<span class="pill">{t("builtIn")}</span>{/if}
  {#if !isEditing}
    <span class="row push">
      {#if !isBuiltIn(listed) && !isOwn(listed)}<button class="button danger" {@attach guard(writeDenial("acl"))} onclick={() => (seen = new Seen(item ?? listed, () => read(kind, id)))}>{t("delete")}</button>{/if}
      {#if kind === "tokens" && !isBuiltIn(listed)}<button class="button" {@attach guard(writeDenial("acl"))} onclick={() => (isCloning = true)}>{t("clone")}</button>{/if}
      <button class="button main" {@attach guard(writeDenial("acl"))} onclick={() => router.filter("edit", "1")}><Icon name="edit" size={16} />{t("edit")}</button>
    </span>
  {/if}
</div>
{#if problem}<Notice kind="bad" title={problem} />{/if}
{#if item && isEditing}
  <Form {kind} {item} {draftName} {onSaved} />
{:else if item}
  <Facts {item} hasSecret={kind === "tokens"} />
  {#if item.Rules}
    <section class="card">
      <header><h2>{t("rules")}</h2></header>
      <Code text={item.Rules} format="hcl" label={t("rules")} />
    </section>
  {/if}
  {#if kind === "tokens"}
    <Rights title={t("tokenRights")} subject={{ AccessorID: id }} {version} />
  {:else if item.Rules}
    <Rights title={t("policyRights")} subject={{ Rules: item.Rules }} />
  {/if}
{/if}
<Confirm bind:open={isCloning} danger={false} title="{t('clone')}: {titleOf(listed)}" action={t("clone")} done={t("cloned")} run={async () => router.go(router.to("access", `tokens/${await clone(id)}`))}>
  <p>{t("cloneAbout")}</p>
</Confirm>
<Confirm bind:open={() => !!seen, (isOpen) => isOpen || (seen = undefined)} title={t("deleteTitle", { name: titleOf(listed) })} action={t("delete")} done={t("deleted")} {run}>
  <p>{t(`${kind}Delete`)}</p>
  {#if seen?.earlier}{#key seen.value}<Difference before={outlineOf(seen.earlier)} after={outlineOf(seen.value)} format="plain" label={t("theirChange")} />{/key}{/if}
</Confirm>
