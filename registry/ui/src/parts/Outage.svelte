<script lang="ts">
  import { connection } from "../lib/connection.svelte";
  import { leader } from "../lib/leader.svelte";
  import { language, words } from "../lib/words";
  import Leaderless from "./Leaderless.svelte";
  import Notice from "./Notice.svelte";

  /** Says that the page is not current any more, and why. It stays readable. */
  const t = words(
    {
      stalled: "The cluster does not answer",
      lost: "The agent does not answer",
      refused: "The agent refused live updates for this page",
      asOf: "Showing data from {time}.",
      goesOn: "The page reconnects automatically.",
    },
    {
      stalled: "集群没有响应",
      lost: "代理没有响应",
      refused: "代理拒绝更新此页面",
      asOf: "当前显示 {time} 的状态。",
      goesOn: "恢复后会自动更新。",
    },
  );

  /** Shorter outages, such as a restart, are not reported. */
  const PATIENCE_MS = 1500;

  const condition = $derived(connection.condition);
  const isBad = $derived(condition === "stalled" || condition === "lost" || condition === "refused");
  let isShown = $state(false);

  $effect(() => {
    isShown = false;
    if (!isBad) return;
    const timer = setTimeout(() => (isShown = true), PATIENCE_MS);
    return () => clearTimeout(timer);
  });

  const time = $derived(new Date(connection.currentUntil).toLocaleTimeString(language));
</script>

{#if leader.outage && condition !== "lost"}
  <Leaderless outage={leader.outage} />
{:else if isShown && (condition === "stalled" || condition === "lost" || condition === "refused")}
  <div class="outage">
    <Notice kind="bad" title={t(condition)}>
      {#if condition !== "lost"}<p>{connection.reason}</p>{/if}
      <p>
        {#if connection.currentUntil}{t("asOf", { time })}{/if}
        {#if condition !== "refused"}{t("goesOn")}{/if}
      </p>
    </Notice>
  </div>
{/if}

<style>
  .outage { margin-bottom: 1rem; }
  /* Outdated data stays readable, but nothing in it may look healthy. */
  .outage ~ :global(*) { filter: grayscale(1); }
</style>
