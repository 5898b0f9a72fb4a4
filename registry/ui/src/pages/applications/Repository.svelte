<script lang="ts">
  import type { ServiceState } from "../../lib/capacity";
  import { router } from "../../lib/router.svelte";
  import type { Api } from "../../lib/schema";
  import Ago from "../../parts/Ago.svelte";
  import LongList from "../../parts/LongList.svelte";
  import Healthy from "./Healthy.svelte";
  import { releaseAddress, type Application } from "./releases";
  import State from "./State.svelte";
  import { t } from "./words";

  /** A repository with its known applications. Without `repository`, the token may read only those. */
  const { name, repository, apps, services }: { name: string; repository?: Api["RepositoryObject"]; apps: Application[]; services: Map<string, ServiceState> } = $props();

  /** A Spring repository serves every name that it claims, also without a file of that name. */
  const patterns = $derived(repository?.Claims.filter((claim) => claim.endsWith("*")) ?? []);
  let wanted = $state("");

  function onsubmit(event: SubmitEvent): void {
    event.preventDefault();
    router.go(router.to("applications", wanted.trim()));
  }
</script>

<section class="card" aria-label={name || t("title")}>
  <header>
    <h2>{name ? t("repository", { name }) : t("title")}</h2>
    {#if repository?.Head}
      <a href={releaseAddress("", repository.Head)}>#{repository.Head}</a>
      <span class="cut">{repository.Message}</span>
      <code class="faint">{repository.Commit.slice(0, 8)}</code>
    {/if}
  </header>
  {#if apps.length}
    <LongList items={apps} id={(each) => each.Name} label={t("title")} rowPx={52}>
      {#snippet row(app)}
        {const service = $derived(services.get(app.Name.toLowerCase()))}
        <a class="line" href={router.to("applications", app.Name)}>
          <span class="part">
            <strong class="cut">{app.Name}</strong>
            {#if app.Rollout}<State of={app.Rollout} />{/if}
            {#if app.PausedBy || app.GuardedBy}<span class="pill warn">{t("filesHeld")}</span>{/if}
            {#if app.Behind}<span class="pill warn">{t("behindRepository")}</span>{/if}
            {#if app.Unclaimed}<span class="pill warn">{t("unclaimed")}</span>{/if}
            {#if app.Overrides}<span class="pill wide">{t("drift", { n: app.Overrides })}</span>{/if}
          </span>
          <span>{#if service}<Healthy healthy={service.Healthy} warning={service.Warning} total={service.Instances} />{/if}</span>
          <span class="part wide">
            {#if app.Release}<span class="pill">#{app.Release}</span><span class="cut">{app.Message}</span>{/if}
            {#if app.Time}<span class="push faint"><Ago at={new Date(app.Time)} /></span>{/if}
          </span>
        </a>
      {/snippet}
    </LongList>
  {/if}
  {#if patterns.length}
    <form class="inside row" {onsubmit}>
      <input bind:value={wanted} required aria-label={t("anyName")} placeholder={t("anyName")} />
      <button class="button">{t("lookUp")}</button>
      <span class="faint">{patterns.includes("*") ? t("servesAll") : t("serves", { patterns: patterns.join(", ") })}</span>
    </form>
  {/if}
</section>

<style>
  h2, form { overflow-wrap: anywhere; }
  .line { display: grid; grid-template-columns: minmax(0, 1.4fr) 9rem minmax(0, 1.2fr); gap: 1rem; align-items: center; width: 100%; height: 100%; padding: 0 1rem; color: var(--text); }
  .line:hover { text-decoration: none; }
  .part { display: flex; gap: 0.6rem; align-items: baseline; min-width: 0; }
  @media (max-width: 52rem) {
    .line { grid-template-columns: minmax(0, 1fr) auto; gap: 0.6rem; padding-inline: 0.75rem; }
    .part { flex-wrap: wrap; row-gap: 0; line-height: 1.2; }
    .wide { display: none; }
  }
</style>
