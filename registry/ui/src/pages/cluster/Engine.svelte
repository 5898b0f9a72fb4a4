<script lang="ts">
  import { downAbout, logText as t, warningsOf, type LogStatus } from "../../lib/log";
  import type { Server } from "./servers";

  const { log, servers }: { log: LogStatus; servers: readonly Server[] } = $props();
</script>

<section class="card">
  <header>
    <h2>{t("title", { engine: log.Engine })}</h2>
    <span class="faint small">{t("epoch", { epoch: log.Epoch })}</span>
    <span class={["push", log.Available ? "good" : "bad"]} role="status">{t(log.Available ? "available" : log.Waiting ? "waiting" : "unavailable")}</span>
  </header>
  <div>
    {#if log.Problem}<p class="bad">{log.Problem}</p>{/if}
    {#each servers.filter((server) => server.LogEngine?.Problem) as server (server.ID)}
      <p><span class="bad">{t("cannotUse", { name: server.Name })}</span> {server.LogEngine?.Problem}</p>
    {/each}
    {#each warningsOf(log, servers) as warning (warning)}<p class="warn">{warning}</p>{/each}
    <p>{log.Available ? t("about") : downAbout(log)}</p>
    {#if log.Host}<p class="faint small">{t("host")} <code>{log.Host}</code></p>{/if}
    {#if log.Name}<p class="faint small">{t("name")} <code>{log.Name}</code></p>{/if}
  </div>
</section>

<style>
  div { display: grid; gap: 0.3rem; padding: 0.8rem 1rem; overflow-wrap: anywhere; }
  .good { color: var(--good); }
  .warn { color: var(--warn); }
  .bad { color: var(--bad); font-weight: 600; }
</style>
