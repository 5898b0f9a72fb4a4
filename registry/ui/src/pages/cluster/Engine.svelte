<script lang="ts">
  import { logText as t, type LogStatus } from "../../lib/log";

  const { log }: { log: LogStatus } = $props();
</script>

<section class="card">
  <header>
    <h2>{t("title", { engine: log.Engine })}</h2>
    <span class="faint small">{t("epoch", { epoch: log.Epoch })}</span>
    <span class={["push", log.Available ? "good" : "bad"]} role="status">{t(log.Available ? "available" : "unavailable")}</span>
  </header>
  <div>
    {#if log.Problem}<p class="bad">{log.Problem}</p>{/if}
    <p>{t(log.Available ? "about" : "downAbout")}</p>
    {#if log.Name}<p class="faint small">{t("name")} <code>{log.Name}</code></p>{/if}
  </div>
</section>

<style>
  div { display: grid; gap: 0.3rem; padding: 0.8rem 1rem; overflow-wrap: anywhere; }
  .good { color: var(--good); }
  .bad { color: var(--bad); font-weight: 600; }
</style>
