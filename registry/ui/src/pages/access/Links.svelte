<script lang="ts">
  import { get, path } from "../../lib/api";
  import { problemText } from "../../lib/refusals";
  import { collator } from "../../lib/shown";
  import type { Link } from "./objects";
  import { t } from "./words";

  /** Chooses policies or roles. */
  let { kind, chosen = $bindable() }: { kind: "policies" | "roles"; chosen: Link[] } = $props();

  /** Longer lists get a filter. */
  const SHORT = 8;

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
    {#await get<Link[]>(path("/v1/acl", kind)) then { value }}
      {#if value.length > SHORT}<input type="search" placeholder={t("search")} aria-label={t("search")} bind:value={filter} />{/if}
      {#each matching(value) as link (link.ID)}
        <label class="choice"><input type="checkbox" checked={has(link.ID)} onchange={() => toggle(link)} />{link.Name}</label>
      {:else}
        <span class="faint">{t("none")}</span>
      {/each}
    {:catch problem}
      <p role="alert">{problemText(problem)}</p>
    {/await}
  </div>
</fieldset>

<style>
  fieldset { display: grid; min-width: 0; margin: 0; padding: 0; border: 0; }
  legend { padding: 0 0 0.25rem; font-weight: 550; }
  div { display: grid; align-content: start; max-height: 16rem; overflow-y: auto; padding: 0.4rem 0.65rem; border: 1px solid var(--line); border-radius: 7px; }
</style>
