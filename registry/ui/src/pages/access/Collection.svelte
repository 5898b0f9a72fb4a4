<script lang="ts">
  import { untrack } from "svelte";
  import { hasDraft } from "../../lib/draft.svelte";
  import Notice from "../../parts/Notice.svelte";
  import Details from "./Details.svelte";
  import Form from "./Form.svelte";
  import List from "./List.svelte";
  import { followAcl } from "./live";
  import { idOf, type AclObject, type Kind } from "./objects";
  import { t } from "./words";

  /** Follows all objects of one kind, and shows their list or one of them. */
  const { kind, id }: { kind: Kind; id: string } = $props();

  const all = followAcl<AclObject[]>(untrack(() => kind));
  const items = $derived(all.value?.value);
  /** A save has found the object gone. The list does not report at once that a token has expired. */
  let isGone = $state(false);
  const listed = $derived(isGone ? undefined : items?.find((each) => idOf(each) === id));
  const draftName = $derived(`access/${kind}/${id}`);
</script>

{#if id === "new"}
  <h1>{t(`${kind}New`)}</h1>
  {#if items}<Form {kind} item={{}} {draftName} />{/if}
{:else if !id}
  <List {kind} {items} />
{:else if listed}
  <Details {kind} {id} {listed} {draftName} onGone={() => (isGone = true)} />
{:else if items}
  <h1>{t(kind)}</h1>
  {#if hasDraft(draftName)}
    <Form {kind} item={{}} {draftName} />
  {:else}
    <Notice title={t("gone")} />
  {/if}
{/if}
