<script lang="ts">
  /** Highlights each occurrence of `part` in a text. */
  const { text, part }: { text: string; part: string } = $props();

  const pattern = $derived(part.replace(/[\\^$.*+?()[\]{}|/]/g, "\\$&"));
  const pieces = $derived(part ? text.split(new RegExp(`(${pattern})`, "iu")) : [text]);
</script>

{#each pieces as piece, at}{#if at % 2}<mark>{piece}</mark>{:else}{piece}{/if}{/each}

<style>
  mark { background: light-dark(#ffe49a, #5c4a12); color: inherit; border-radius: 2px; }
</style>
