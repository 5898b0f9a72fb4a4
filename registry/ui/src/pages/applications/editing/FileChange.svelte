<script lang="ts">
  import { formatOf } from "../../../lib/value";
  import Difference from "../../../parts/code/Difference.svelte";
  import { t } from "./words";

  /** Two versions of a file. null is a binary one. */
  const { name, before = "", after = "", onEdit }: { name: string; before?: string | null; after?: string | null; onEdit?: (text: string) => void } = $props();
</script>

<section class="card">
  <header><h3 class="mono">{name}</h3></header>
  {#if before === null || after === null}<p class="inside faint">{t("binary")}</p>
  {:else}<Difference {before} {after} {onEdit} format={formatOf(name, "")} label={name} />{/if}
</section>
