<script lang="ts">
  import Icon from "../../parts/Icon.svelte";
  import { iconOf, strongest, toneOf, type Row } from "./entries";

  /** The icon of a row, in the colour of its most prominent entry. */
  const { row }: { row: Row } = $props();
</script>

<span class={["sign", strongest(row.entries.map(toneOf))]}><Icon name={iconOf(row.last)} size={15} /></span>

<style>
  .sign { position: relative; display: grid; place-items: center; width: 1.6rem; height: 1.6rem; border-radius: 50%; color: var(--faint); background: var(--hover); }
  .bad { color: var(--bad); background: var(--bad-bg); }
  .warn { color: var(--warn); background: var(--warn-bg); }
  .good { color: var(--good); background: var(--good-bg); }
  .edit { color: var(--accent); background: var(--accent-bg); }
</style>
