<script lang="ts">
  import { guard, writeDenial } from "../../lib/access/guard";
  import { router } from "../../lib/router.svelte";
  import { attempt } from "../../lib/toasts.svelte";
  import Ago from "../../parts/Ago.svelte";
  import Copy from "../../parts/Copy.svelte";
  import Icon from "../../parts/Icon.svelte";
  import { fieldsOf } from "./fields";
  import { idOf, readSecret, type AclObject } from "./objects";
  import { t } from "./words";

  /** The properties of a token, policy or role. Empty ones are left out. */
  const { item, hasSecret = false }: { item: AclObject; hasSecret?: boolean } = $props();

  const fields = $derived({ ...fieldsOf(item), method: item.AuthMethod, scope: item.Local && t("local") });
  let secret = $state("");

  const toggle = () => attempt(async () => (secret = secret ? "" : await readSecret(idOf(item))));
</script>

<dl class="card">
  <dt>{item.AccessorID ? t("accessor") : "ID"}</dt>
  <dd class="row"><code>{idOf(item)}</code><Copy text={idOf(item)} /></dd>
  {#if hasSecret}
    <dt>{t("secret")}</dt>
    <dd class="row">
      {#if secret}<code>{secret}</code><Copy text={secret} />{/if}
      <button class="button" {@attach guard(writeDenial("acl"))} onclick={toggle}><Icon name="eye" size={16} />{t(secret ? "hide" : "show")}</button>
    </dd>
  {/if}
  {#each ["description", "datacenters", "services", "nodes", "templates", "method", "scope"] as const as name}
    {#if fields[name]}<dt>{t(name)}</dt><dd>{fields[name]}</dd>{/if}
  {/each}
  {#each ["policies", "roles"] as const as kind}
    {#if fields[kind].length}
      <dt>{t(kind)}</dt>
      <dd class="row">{#each fields[kind] as link}<a class="pill cut" href={router.to("access", `${kind}/${link.ID}`)}>{link.Name}</a>{/each}</dd>
    {/if}
  {/each}
  {#if item.CreateTime}<dt>{t("created")}</dt><dd><Ago at={new Date(item.CreateTime)} /></dd>{/if}
  {#if item.ExpirationTime}<dt>{t("expires")}</dt><dd><Ago at={new Date(item.ExpirationTime)} /></dd>{/if}
</dl>

<style>
  dl { display: grid; grid-template-columns: max-content minmax(0, 1fr); grid-auto-rows: minmax(1.9rem, auto); align-items: center; gap: 0.2rem 2rem; padding: 0.75rem 1rem; }
  dt { color: var(--faint); }
  dd { overflow-wrap: anywhere; }
  .button { min-height: 1.9rem; padding: 0 0.6rem; }
  .pill { color: var(--accent); background: var(--accent-bg); }
  @media (max-width: 40rem) {
    dl { display: block; }
    dd + dt { margin-top: 0.6rem; }
  }
</style>
