<script lang="ts">
  import { logText, type LogStatus } from "../../lib/log";
  import { router } from "../../lib/router.svelte";
  import { collator } from "../../lib/shown";
  import { isFailing, type Differing, type Server, type Servers } from "./state.svelte";
  import { t } from "./words";

  const { servers, log, differing }: { servers: Servers; log: LogStatus | null | undefined; differing: Differing[] } = $props();

  const list = $derived(Object.values(servers.Servers).sort((a, b) => collator.compare(a.Name, b.Name)));

  const differs = (server: Server) => differing.some((each) => each.ID === server.ID);

  function role(server: Server): string {
    if (server.LogEngine?.Problem) return logText("without");
    if (isFailing(server)) return t("unhealthy");
    if (differs(server)) return t("otherState");
    return t(server.Status === "leader" ? "leader" : server.Status === "voter" ? "follower" : "nonvoter");
  }
</script>

<section class="card">
  <header>
    <h2><a href={router.to("cluster")}>{t("servers")}</a></h2>
    <span class="faint small push">{servers.FailureTolerance ? t("tolerance", { n: servers.FailureTolerance }) : t("noTolerance")}</span>
  </header>
  <ul>
    {#each list as server (server.ID)}
      {const isBad = $derived(isFailing(server) || differs(server))}
      <li>
        <i class={{ bad: isBad }} aria-hidden="true"></i>
        <span class="cut">{server.Name}</span>
        <span class={["role", isBad && "unhealthy"]}>{role(server)}</span>
      </li>
    {/each}
    {#if log}
      <li>
        <i class={{ bad: !log.Available }} aria-hidden="true"></i>
        <span class="cut">{logText("title", { engine: log.Engine })}</span>
        <span class={["role", !log.Available && "unhealthy"]}>{logText(log.Available ? "available" : "unavailable")}</span>
      </li>
    {/if}
  </ul>
</section>

<style>
  h2 a { color: inherit; }
  ul { padding: 0.35rem 0; }
  li { display: flex; align-items: center; gap: 0.65rem; padding: 0.32rem 1rem; }
  i { flex: none; width: 0.5rem; height: 0.5rem; border-radius: 50%; background: var(--good); }
  i.bad { background: var(--bad); border-radius: 1px; transform: rotate(45deg); }
  .role { margin-left: auto; color: var(--faint); font-size: 0.92em; white-space: nowrap; }
  .unhealthy { color: var(--bad); }
</style>
