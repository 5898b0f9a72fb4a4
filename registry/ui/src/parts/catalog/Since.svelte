<script lang="ts">
  import type { Past } from "../../lib/capacity";
  import Ago from "../Ago.svelte";

  /** How long a status has lasted. Nothing if unknown. */
  const { past }: { past: Past | undefined } = $props();
</script>

{#if past?.Since}<Ago at={new Date(past.Since)} isLasting />{/if}
