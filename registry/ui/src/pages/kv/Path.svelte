<script lang="ts">
  import { above, lastPart } from "./names";
  import { placeOf } from "./places";
  import { t } from "./words";

  /** Links to the parent folders of a key or folder. */
  const { name }: { name: string } = $props();
</script>

<nav aria-label={t("title")}>
  <a href={placeOf("")}>{t("top")}</a>
  {#each above(name) as folder (folder)}
    <span aria-hidden="true">/</span><a href={placeOf(folder)}>{lastPart(folder).slice(0, -1) || "/"}</a>
  {/each}
</nav>

<style>
  nav { display: flex; flex-wrap: wrap; gap: 0.15rem 0.4rem; font-size: 0.95em; overflow-wrap: anywhere; }
  span { color: var(--faint); }
</style>
