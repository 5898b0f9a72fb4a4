<script lang="ts" module>
  import { agent } from "../../lib/agent.svelte";
  import { address, path } from "../../lib/api";
  import { prefix } from "../../lib/base";
  import { router } from "../../lib/router.svelte";

  const inDatacenter = () => router.place.datacenter || agent.datacenter;

  export const dnsName = (service: string): string =>
    `${service}.service.${inDatacenter()}.${agent.domain}`;

  export function curlLine(service: string): string {
    const query = { passing: true, dc: inDatacenter() };
    return `curl '${location.origin}${prefix}${address(path("/v1/health/service", service), query)}'`;
  }
</script>

<script lang="ts">
  import Copy from "../../parts/Copy.svelte";
  import { t } from "./words";

  /** How clients find the service: by DNS and by HTTP. */
  const { service }: { service: string } = $props();
</script>

<div>
  {#if agent.domain}<Copy text={dnsName(service)} label={dnsName(service)} title={t("dns")} />{/if}
  <Copy text={curlLine(service)} label="curl" title={t("curl")} />
</div>

<style>
  div { display: flex; flex-wrap: wrap; gap: 0.2rem; min-width: 0; margin-left: auto; font-family: var(--mono); font-size: 0.92em; }
  @media (max-width: 40rem) {
    div { margin: 0 -0.5rem; }
  }
</style>
