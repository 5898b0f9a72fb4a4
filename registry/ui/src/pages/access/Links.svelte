<script lang="ts">
  import { get, path } from "../../lib/api";
  import { Reloaded } from "../../lib/reloaded.svelte";
  import { collator } from "../../lib/shown";
  import type { Link } from "./objects";
  import { t } from "./words";

  /** Chooses policies or roles. */
  let { kind, chosen = $bindable() }: { kind: "policies" | "roles"; chosen: Link[] } = $props();

  /** Longer lists get a filter. */
  const SHORT = 8;

  /** A blocking read would take more of the browser's six connections. */
  const AGE_MS_MAX = 1000;

  const stored = new Reloaded(() => get<Link[]>(path("/v1/acl", kind)), AGE_MS_MAX);
  /** A draft may name what has been deleted since. The servers would refuse it. */
  const deleted = $derived(chosen.filter(({ ID }) => stored.value?.every((each) => each.ID !== ID)));

  let filter = $state("");
  const has = (id: string) => chosen.some((each) => each.ID === id);
  const matching = (links: Link[]) =>
    links
      .filter(({ ID, Name }) => `${Name}\n${ID}`.toLowerCase().includes(filter.toLowerCase()))
      .sort((a, b) => collator.compare(a.Name, b.Name));

  function toggle({ ID, Name }: Link): void {
    chosen = has(ID) ? chosen.filter((each) => each.ID !== ID) : [...chosen, { ID, Name }];
  }
</script>

<fieldset>
  <legend>{t(kind)}</legend>
  <div>
    {#if stored.value}
      {#if stored.value.length > SHORT}<input type="search" placeholder={t("search")} aria-label={t("search")} bind:value={filter} />{/if}
      {#each deleted as link (link.ID)}
        <label class="choice"><input type="checkbox" checked onchange={() => toggle(link)} />{link.Name} <span class="pill bad">{t("deletedLink")}</span></label>
      {/each}
      {#each matching(stored.value) as link (link.ID)}
        <label class="choice"><input type="checkbox" checked={has(link.ID)} onchange={() => toggle(link)} />{link.Name}</label>
      {:else}
        <span class="faint">{t("none")}</span>
      {/each}
    {:else if stored.problem}
      <p role="alert">{stored.problem}</p>
    {/if}
  </div>
</fieldset>

<style>
  fieldset { display: grid; min-width: 0; margin: 0; padding: 0; border: 0; }
  legend { padding: 0 0 0.25rem; font-weight: 550; }
  div { display: grid; align-content: start; max-height: 16rem; overflow-y: auto; padding: 0.4rem 0.65rem; border: 1px solid var(--line); border-radius: 7px; }
</style>
