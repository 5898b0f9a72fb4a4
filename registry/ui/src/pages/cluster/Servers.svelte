<script lang="ts">
  import { guard, writeDenial } from "../../lib/access/guard";
  import { get } from "../../lib/api";
  import { connection } from "../../lib/connection.svelte";
  import { collator } from "../../lib/shown";
  import { language } from "../../lib/words";
  import type { Write } from "../../lib/write.svelte";
  import Confirm from "../../parts/Confirm.svelte";
  import type { Cluster, Server } from "./servers";
  import { isKnown, tolerance } from "./servers";
  import { t } from "./words";

  const { cluster, isOnEngine }: { cluster: Cluster; isOnEngine: boolean } = $props();

  const servers = $derived(cluster.Servers.toSorted((a, b) => collator.compare(a.Name, b.Name)));
  const may = $derived(tolerance(cluster, isOnEngine));

  let successor = $state.raw<Server | null>(null);
  let isAsking = $state(false);

  function ask(server: Server): void {
    successor = server;
    isAsking = true;
  }

  function transfer(): Write {
    const { ID } = successor!;
    return {
      seen: null,
      send: (send) => send("POST", "/v1/operator/raft/transfer-leader", { id: ID }),
      isMade: async () => (await get<Cluster>("/v1/internal/ui/cluster")).value.Servers.some((server) => server.ID === ID && server.Leader),
    };
  }

  const { isStale } = $derived(connection);
  const role = (server: Server) => t(server.Leader ? (isStale ? "formerLeader" : "leader") : server.Voter ? "follower" : "nonvoter");

  const figure = (server: Server, value: number) => (isKnown(server) ? value.toLocaleString(language) : "–");

  function contact(server: Server): string {
    if (isStale || server.Leader || server.LastContactMs < 0) return "–";
    const seconds = server.LastContactMs / 1000;
    return seconds < 1 ? `${server.LastContactMs} ms` : `${seconds.toLocaleString(language, { maximumFractionDigits: 1 })} s`;
  }
</script>

<section class="card">
  <header>
    <h2>{t("servers")}</h2>
    {#if !isOnEngine}<span class="faint small">{t("term", { term: cluster.Term })}</span>{/if}
    <span class={["small push", may && !isStale ? "faint" : "warn"]}>{isStale ? t("lastReport") : may ? t("tolerance", { n: may }) : t("noTolerance")}</span>
  </header>
  <!-- svelte-ignore a11y_no_noninteractive_tabindex: it scrolls -->
  <div class="table-frame" role="region" aria-label={t("servers")} tabindex="0">
    <table>
      <thead>
        <tr>
          <th>{t("server")}</th><th>{t("role")}</th><th>{t("health")}</th><th>{t("version")}</th>
          <th class="number">{t("commit")}</th><th class="number">{t("applied")}</th><th class="number">{t("lag")}</th><th class="number">{t("contact")}</th>
          <th><span class="hidden-text">{t("lead")}</span></th>
        </tr>
      </thead>
      <tbody>
        {#each servers as server (server.ID)}
          <tr>
            <td><strong>{server.Name}</strong><br /><code class="faint">{server.Address}</code></td>
            <td><span class={["role", server.Leader && !isStale && "leader"]}>{role(server)}</span></td>
            <td class={isStale ? "faint" : server.Healthy ? "good" : "bad"}>{t(isStale ? "unknown" : server.Healthy ? "healthy" : "unhealthy")}</td>
            <td>{server.Version}</td>
            <td class="number">{figure(server, server.CommitIndex)}</td>
            <td class="number">{figure(server, server.AppliedIndex)}</td>
            <td class="number">{server.Leader ? "–" : figure(server, server.LagEntries)}</td>
            <td class="number">{contact(server)}</td>
            <td class="number">
              {#if !server.Leader && server.Voter && server.Healthy && !isStale}
                <button class="button" {@attach guard(writeDenial("operator"))} onclick={() => ask(server)}>{t("lead")}</button>
              {/if}
            </td>
          </tr>
        {/each}
      </tbody>
    </table>
  </div>
</section>
{#if successor}
  {const { Name: name } = $derived(successor)}
  <Confirm danger={false} bind:open={isAsking} title={t("leadAsk", { name })} action={t("lead")} done={t("leads", { name })} write={transfer}>
    <p>{t("leadAbout")}</p>
  </Confirm>
{/if}

<style>
  .good { color: var(--good); }
  .bad { color: var(--bad); font-weight: 600; }
  .warn { color: var(--warn); }
  td { white-space: nowrap; vertical-align: middle; }
  .role { font-weight: 550; }
  .leader { padding: 0.1rem 0.6rem; border-radius: 99px; background: var(--accent-bg); color: var(--accent); }
</style>
