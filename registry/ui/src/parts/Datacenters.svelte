<script lang="ts">
  import { get } from "../lib/api";
  import { router } from "../lib/router.svelte";
  import { words } from "../lib/words";

  /** Switches the whole UI to another datacenter. */
  const t = words({ datacenter: "Datacenter" }, { datacenter: "数据中心" });

  let all = $state.raw<string[]>([]);
  void get<string[]>("/v1/catalog/datacenters", { dc: undefined }).then(
    ({ value }) => (all = value),
    () => {}, // the page reports the error
  );

  const shown = $derived(router.place.datacenter);
  const choices = $derived(!shown || all.includes(shown) ? all : [shown, ...all]);

  /** Opens the same page without its item, which may not exist in that datacenter. */
  function change(datacenter: string): void {
    router.go(router.to(router.place.page || "overview", "", {}, datacenter));
  }
</script>

{#if choices.length > 1}
  <select aria-label={t("datacenter")} value={shown} onchange={(event) => change(event.currentTarget.value)}>
    {#each choices as each (each)}<option>{each}</option>{/each}
  </select>
{:else}
  <small class="cut">{shown}</small>
{/if}

<style>
  small { color: var(--faint); font-weight: 500; }
  select { min-height: 0; margin-left: -0.3rem; padding: 0 0.1rem; border-color: transparent; background: none; color: var(--faint); font-size: 0.9em; cursor: pointer; }
  select:hover { border-color: var(--line); color: var(--text); }
  option { background: var(--card); color: var(--text); }
</style>
