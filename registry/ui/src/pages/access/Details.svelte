<script lang="ts">
  import { guard, writeDenial } from "../../lib/access/guard";
  import { followRecoveries } from "../../lib/connection.svelte";
  import { hasDraft } from "../../lib/draft.svelte";
  import { problemText } from "../../lib/refusals";
  import { router } from "../../lib/router.svelte";
  import { haveSameIndex, Seen } from "../../lib/seen.svelte";
  import type { Write } from "../../lib/write.svelte";
  import Confirm from "../../parts/Confirm.svelte";
  import Icon from "../../parts/Icon.svelte";
  import Notice from "../../parts/Notice.svelte";
  import Code from "../../parts/code/Code.svelte";
  import Difference from "../../parts/code/Difference.svelte";
  import Facts from "./Facts.svelte";
  import { matches, outlineOf } from "./fields";
  import Form from "./Form.svelte";
  import { clone, find, idOf, isBuiltIn, isOwn, list, read, remove, titleOf, type AclObject, type Kind } from "./objects";
  import Rights from "./Rights.svelte";
  import { t } from "./words";

  /** One token, policy or role. `listed` is its entry in the list, which lacks the rules. */
  const { kind, id, listed, draftName, onGone }: { kind: Kind; id: string; listed: AclObject; draftName: string; onGone: () => void } = $props();

  let item = $state.raw<AclObject>();
  let problem = $state("");
  /** The version that the user is about to delete or clone. */
  let seen = $state.raw<Seen<AclObject | null>>();
  let dialog = $state<"" | "delete" | "clone">("");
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

  function ask(wanted: typeof dialog): void {
    // An object that is gone has no change to lose.
    seen = new Seen<AclObject | null>(item ?? listed, find.bind(null, kind, id), (before, now) => !now || haveSameIndex(before, now));
    dialog = wanted;
  }

  function deletion(): Write {
    const [subject, address] = [[kind, id] as const, router.to("access", kind)];
    return { seen: seen!, send: (send) => remove(send, ...subject), isMade: async () => !(await find(...subject)), done: () => router.go(address) };
  }

  function cloning(): Write {
    const original = seen!.value!;
    let known: Set<string>;
    let copy: AclObject | undefined;
    return {
      seen: seen!,
      async send(send) {
        known = new Set((await list("tokens")).map(idOf));
        copy = await clone(send, idOf(original));
      },
      isMade: async () => !!(copy = (await list("tokens")).find((each) => !known.has(idOf(each)) && matches(each, original))),
      done: () => router.go(router.to("access", `tokens/${idOf(copy!)}`)),
    };
  }
</script>

<div class="row">
  <h1>{titleOf(listed)}</h1>
  {#if isBuiltIn(listed)}<span class="pill">{t("builtIn")}</span>{/if}
  {#if !isEditing}
    <span class="row push">
      {#if !isBuiltIn(listed) && !isOwn(listed)}<button class="button danger" {@attach guard(writeDenial("acl"))} onclick={() => ask("delete")}>{t("delete")}</button>{/if}
      {#if kind === "tokens" && !isBuiltIn(listed)}<button class="button" {@attach guard(writeDenial("acl"))} onclick={() => ask("clone")}>{t("clone")}</button>{/if}
      <button class="button main" {@attach guard(writeDenial("acl"))} onclick={() => router.filter("edit", "1")}><Icon name="edit" size={16} />{t("edit")}</button>
    </span>
  {/if}
</div>
{#if problem}<Notice kind="bad" title={problem} />{/if}
{#if item && isEditing}
  <Form {kind} {item} {draftName} {onSaved} {onGone} />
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
{#if dialog && seen}
  {const isClone = $derived(dialog === "clone")}
  <Confirm
    bind:open={() => true, (isOpen) => isOpen || (dialog = "")}
    danger={!isClone}
    title={isClone ? `${t("clone")}: ${titleOf(listed)}` : t("deleteTitle", { name: titleOf(listed) })}
    action={t(dialog)}
    done={t(isClone ? "cloned" : "deleted")}
    write={isClone ? cloning : deletion}
  >
    <p>{t(isClone ? "cloneAbout" : `${kind}Delete`)}</p>
    {#if seen.earlier && seen.value}<Difference before={outlineOf(seen.earlier)} after={outlineOf(seen.value)} format="plain" label={t("theirChange")} />{/if}
  </Confirm>
{/if}
