<script lang="ts">
  import Node from "./Node.svelte";
  import NodeList from "./NodeList.svelte";

  /** `/ui/DC/nodes` and `/ui/DC/nodes/NAME`. URLs of Consul's UI also end with a tab name. */
  const { name }: { name: string } = $props();

  const TABS = /\/(health-checks|service-instances|rtt|lock-sessions|metadata)$/;
  const node = $derived(name.replace(TABS, ""));
</script>

{#if node}
  {#key node}<Node name={node} />{/key}
{:else}
  <NodeList />
{/if}
