<script lang="ts">
  import { guard, writeDenial } from "../../lib/access/guard";
  import { offer } from "../../lib/actions.svelte";
  import { searchable, textFilter } from "../../lib/filter";
  import { router } from "../../lib/router.svelte";
  import { collator } from "../../lib/shown";
  import Ago from "../../parts/Ago.svelte";
  import Icon from "../../parts/Icon.svelte";
  import LongList from "../../parts/LongList.svelte";
  import Notice from "../../parts/Notice.svelte";
  import TextFilter from "../../parts/TextFilter.svelte";
  import { fieldsOf } from "./fields";
  import { idOf, isBuiltIn, isOwn, titleOf, type AclObject, type Kind } from "./objects";
  import { t } from "./words";

  const { kind, items }: { kind: Kind; items: AclObject[] | undefined } = $props();

  function rowOf(item: AclObject) {
    const { policies, roles, services, nodes, templates, datacenters } = fieldsOf(item);
    const links = [...policies, ...roles].map((link) => link.Name);
    const about = [item.Name && item.Description, ...links, services, nodes, templates, datacenters].filter(Boolean).join(" · ");
    return { item, about, id: idOf(item), title: titleOf(item), text: searchable([titleOf(item), idOf(item), about]) };
  }

  const rows = $derived((items ?? []).map(rowOf).sort((a, b) => collator.compare(a.title, b.title)));
  const fits = $derived(textFilter());
  const shown = $derived(rows.filter((row) => fits(row.text)));
  const newUrl = $derived(router.to("access", `${kind}/new`));

  offer(() => [{ title: t(`${kind}New`), icon: "plus", run: () => router.go(newUrl), denial: writeDenial("acl") }]);
</script>

<div class="head">
  <h1>{t(kind)}</h1>
  {#if items}
    <span class="faint">{t(`${kind}About`)}</span>
    <TextFilter label={t("search")} />
    <a class="button main" href={newUrl} {@attach guard(writeDenial("acl"))}><Icon name="plus" size={16} />{t(`${kind}New`)}</a>
  {/if}
</div>
{#if shown.length}
  <div class="card">
    <LongList items={shown} id={(row) => row.id} label={t(kind)} rowPx={58}>
      {#snippet row({ item, id, title, about })}
        <a class="line" href={router.to("access", `${kind}/${id}`)}>
          <span class="names"><strong class="cut">{title}</strong><small class="cut faint">{about}</small></span>
          {#if item.ExpirationTime}<span class="pill">{t("expires")} <Ago at={new Date(item.ExpirationTime)} /></span>{/if}
          {#if isOwn(item)}<span class="pill own">{t("you")}</span>{/if}
          {#if isBuiltIn(item)}<span class="pill">{t("builtIn")}</span>{/if}
          <code class="faint">{id.slice(0, 8)}</code>
          <Icon name="next" size={14} />
        </a>
      {/snippet}
    </LongList>
  </div>
{:else if items}
  <Notice title={t("nothing")} />
{/if}

<style>
  .head { margin: 0; }
  .card { overflow: clip; }
  .line { display: flex; align-items: center; gap: 0.75rem; width: 100%; height: 100%; padding: 0 1rem; color: inherit; text-decoration: none; }
  .names { display: grid; flex: 1; min-width: 0; }
  small { font-size: 0.9em; }
  .own { color: var(--accent); background: var(--accent-bg); }
  @media (max-width: 40rem) { code { display: none; } }
</style>
