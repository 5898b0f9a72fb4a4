<script lang="ts">
  /** The remedy of a finding. The commands in it stand between backticks. */
  const { text }: { text: string } = $props();
</script>

{#each text.split("`") as part, at (at)}{#if at % 2}<code>{part}</code>{:else}{part}{/if}{/each}
