<script lang="ts">
  import Node from "./Node.svelte";
  import NodeList from "./NodeList.svelte";

  /** `/ui/DC/nodes` and `/ui/DC/nodes/NAME`. */
  const { name }: { name: string } = $props();
</script>

{#if name}
  {#key name}<Node {name} />{/key}
{:else}
  <NodeList />
{/if}
