<script lang="ts">
  import { agent } from "../lib/agent.svelte";
  import type { Outage } from "../lib/leader.svelte";
  import { logText } from "../lib/log";
  import { router } from "../lib/router.svelte";
  import { ago, moment } from "../lib/shown";
  import { language, words } from "../lib/words";
  import Notice from "./Notice.svelte";

  /** The banner of a cluster without a leader: the age of the data, the servers, and the next step. */
  const { outage }: { outage: Outage } = $props();

  const t = words(
    {
      quorum: "The cluster has no leader",
      engine: "The cluster has no leader: the log engine {engine} is unavailable",
      refusal: "The server has stopped answering",
      "no-server": "No server answers this agent",
      stale: "Showing stale data from {time} ({ago}).",
      noData: "There is no data to show.",
      restarted: "There is no data to show: the server has had no leader since its start.",
      effect: "Writes fail, and health changes are not recorded. The page recovers automatically.",
      servers: "Servers",
      alive: "alive",
      leaving: "leaving",
      left: "left",
      failed: "failed",
      unreachable: "unreachable",
      restarting: "restarting",
      missing: "missing",
      unknown: "state unknown",
      next: "Next step:",
      start: "Start {names} again, with the same data directory.",
      silent: "No answer from {names}. Start each server that has stopped, and check the network to the others.",
      restarts: "Wait for the servers that have announced a restart.",
      lost: "If that is impossible, see “Lost quorum” in",
      hidden: "Sign in with a token that has node:read to see which servers have failed.",
      startOthers: "Start the other servers again, with the same data directories. Until then, this server cannot verify a token.",
      elsewhere: "Open the UI of an agent in {datacenter} to see which servers have failed.",
      noneFailed: "No server is known to have failed yet. Look at the logs of the servers.",
      repair: "Bring the engine back. The cause is on the Cluster page and in the server's log.",
      waits: "It continues automatically once the former servers are gone. If its log asks for a manual takeover, run",
      refuses: "Its data may be wrong or outdated. Its log names the cause and the remedy.",
    },
    {
      quorum: "集群没有领导者",
      engine: "集群没有领导者：日志引擎 {engine} 不可用",
      refusal: "服务器已停止响应",
      "no-server": "没有服务器响应此代理",
      stale: "当前显示的是 {time}（{ago}）的旧数据。",
      noData: "没有可显示的数据。",
      restarted: "没有可显示的数据：服务器启动后尚未联系到领导者。",
      effect: "写入会失败，健康状态的变化不会被记录。恢复后页面会自动更新。",
      servers: "服务器",
      alive: "存活",
      leaving: "正在离开",
      left: "已离开",
      failed: "故障",
      unreachable: "无法连接",
      restarting: "正在重启",
      missing: "失联",
      unknown: "状态未知",
      next: "下一步：",
      start: "使用原数据目录重新启动 {names}。",
      silent: "{names} 没有响应。请启动已停止的服务器，并检查与其余服务器之间的网络。",
      restarts: "请等待已宣布重启的服务器恢复。",
      lost: "如果无法启动，请参阅以下文档中的“Lost quorum”：",
      hidden: "使用具有 node:read 权限的令牌登录，即可查看哪些服务器出现故障。",
      startOthers: "使用原数据目录重新启动其他服务器。在此之前，此服务器无法验证令牌。",
      elsewhere: "打开 {datacenter} 中某个代理的界面，即可查看哪些服务器出现故障。",
      noneFailed: "尚未发现故障的服务器。请查看服务器的日志。",
      repair: "请恢复日志引擎。原因见“集群”页面和服务器的日志。",
      waits: "原有服务器消失后它会自动继续。如需人工确认，其日志会给出提示，届时请运行",
      refuses: "其数据可能有误或已过时。其日志中说明了原因和解决办法。",
    },
  );

  const engine = $derived({ engine: outage.Engine });
  const title = $derived(outage.Cause === "takeover" ? logText("waits", engine) : t(outage.Cause, engine));
  const titleOf = ({ Name, Address }: Outage["Servers"][number]) => Name || Address;
  const servers = $derived(outage.Servers.toSorted((a, b) => titleOf(a).localeCompare(titleOf(b))));
  const missing = $derived(servers.filter(({ Status }) => !["alive", "restarting", "unknown"].includes(Status)));
  const isHidden = $derived(!servers.length || servers.some(({ Status }) => Status === "unknown"));
  const since = $derived(outage.AgeMs === null ? null : new Date(Date.now() - outage.AgeMs));
</script>

<section aria-label={t("quorum")}>
  <Notice kind="warn" icon="cluster" {title}>
    <!-- Screen readers must not repeat the banner as the age grows. -->
    <p aria-live="off">
      {#if since}{t("stale", { time: moment(Number(since)), ago: ago(since) })}
      {:else}{t(outage.Cause === "quorum" ? "restarted" : "noData")}{/if}
      {t("effect")}
    </p>
    {#if servers.length}
      <ul aria-label={t("servers")}>
        {#each servers as server}
          <li class={[server.Status, missing.includes(server) && "down"]} title={server.Address}>
            <i aria-hidden="true"></i><b>{titleOf(server)}</b> {t(server.Status)}
          </li>
        {/each}
      </ul>
    {/if}
    <p>
      <b>{t("next")}</b>
      {#if outage.Cause === "takeover"}{t("waits")} <code>registry operator take-over</code>
      {:else if outage.Cause === "refusal"}{t("refuses")}
      {:else if outage.Cause === "engine"}{t("repair")}
      {:else if missing.length}
        {t(missing.some(({ Status }) => Status === "unreachable") ? "silent" : "start", { names: new Intl.ListFormat(language).format(missing.map(titleOf)) })}
        {#if !outage.Engine}{t("lost")} <code>registry docs operations</code>{/if}
      {:else if servers.some(({ Status }) => Status === "restarting")}{t("restarts")}
      {:else if router.place.datacenter !== agent.datacenter}{t("elsewhere", { datacenter: router.place.datacenter })}
      {:else if isHidden && !since && outage.Cause === "quorum" && agent.accessControl === "enforce"}
        {t("startOthers")} {t("lost")} <code>registry docs operations</code>
      {:else}{t(isHidden && agent.accessControl === "enforce" ? "hidden" : "noneFailed")}{/if}
    </p>
  </Notice>
</section>

<style>
  section { margin-bottom: 1rem; }
  p { margin-top: 0.2rem; color: var(--text); }
  ul { display: flex; flex-wrap: wrap; gap: 0.4rem; margin: 0.55rem 0; padding: 0; list-style: none; }
  li { display: flex; align-items: center; gap: 0.4rem; padding: 0.15rem 0.65rem; border-radius: 1rem; background: var(--card); color: var(--faint); }
  b { font-weight: 600; color: var(--text); }
  i { flex: none; width: 0.5rem; height: 0.5rem; border-radius: 50%; background: currentColor; }
  .alive i { background: var(--good); }
  code { display: inline-block; }
  .down { color: var(--bad); }
</style>
