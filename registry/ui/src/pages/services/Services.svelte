<script lang="ts">
  import ServiceList from "./ServiceList.svelte";
  import Service from "./Service.svelte";

  /** `/ui/DC/services` and `/ui/DC/services/NAME`. URLs of Consul's UI also end with a tab name. */
  const { name }: { name: string } = $props();

  const TABS = /\/(instances|intentions|routing|tags|topology)$/;
  const service = $derived(name.replace(TABS, ""));
</script>

{#if service}
  {#key service}<Service name={service} />{/key}
{:else}
  <ServiceList />
{/if}
