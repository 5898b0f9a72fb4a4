<script lang="ts">
  import { agent } from "../../lib/agent.svelte";
  import { get } from "../../lib/api";
  import { Latest } from "../../lib/connection.svelte";
  import { askEngine, downAbout } from "../../lib/log";
  import { Reloaded } from "../../lib/reloaded.svelte";
  import { router } from "../../lib/router.svelte";
  import { follow } from "../../lib/stream.svelte";
  import Denied from "../../parts/access/Denied.svelte";
  import Notice from "../../parts/Notice.svelte";
  import Engine from "./Engine.svelte";
  import { readMembers } from "./member";
  import Members from "./Members.svelte";
  import Plot from "./Plot.svelte";
  import Servers from "./Servers.svelte";
  import { lags, pastSamples, rates, sampleOf, type Cluster, type Sample } from "./servers";
  import { t } from "./words";

  /** The servers, their replication lag, and the gossip members. */
  const SAMPLE_MS = 1500;
  const MEMBERS_MS = 10_000;
  /** Half an hour. */
  const SAMPLES_MAX = 1200;

  const isHome = $derived(router.place.datacenter === agent.datacenter);

  // The catalog follows gossip only while there is a leader, so the list is also loaded by time.
  const members = new Reloaded(async () => ({ value: await readMembers() }), MEMBERS_MS);
  follow({ nodes: "node-summaries" }, { index: "now", onConnect: members.reload, onChange: members.reload });

  const log = new Latest((signal) => askEngine({ signal }), SAMPLE_MS);

  const latest = new Latest<{ cluster: Cluster; samples: Sample[] }>(async (signal, last) => {
    const { value } = await get<Cluster>("/v1/internal/ui/cluster", {}, { signal });
    const sample = sampleOf(value);
    // Without the right to the past, the plots start now.
    const before = last?.samples ?? (await pastSamples(signal).catch(() => []));
    // Two samples that are close together would give a false peak of the rate.
    const older = before.filter((each) => each.atS < sample.atS - SAMPLE_MS / 2000);
    return { cluster: value, samples: [...older.slice(1 - SAMPLES_MAX), sample] };
  }, SAMPLE_MS);

  const cluster = $derived(latest.value?.cluster);
  const samples = $derived(latest.value?.samples ?? []);
  const followers = $derived(cluster?.Servers.filter((server) => !server.Leader) ?? []);
  const times = $derived(samples.map((sample) => sample.atS));
</script>

<div class="head"><h1>{t("title")}</h1></div>
<div class="stack">
  <Denied />
  {#if log.value}<Engine log={log.value} servers={cluster?.Servers ?? []} />{/if}
  {#if cluster}
    {#if !cluster.Leader}<Notice kind="bad" title={t("noLeader")}>{log.value ? downAbout(log.value) : t("noLeaderAbout")}</Notice>{/if}
    <Servers {cluster} isOnEngine={!!log.value} />
    <div class="columns">
      {#if followers.length}
        <Plot title={t("lagPlot")} {times} lines={followers.map((server) => ({ name: server.Name, values: lags(samples, server.ID) }))} />
      {/if}
      <Plot title={t("ratePlot")} {times} lines={[{ name: "", values: rates(samples) }]} />
    </div>
  {/if}
  {#if !isHome}
    <Notice kind="warn" title={t("members")}>{t("membersElsewhere", { datacenter: router.place.datacenter })}</Notice>
  {:else if members.value?.length}
    <Members members={members.value} onChange={members.reload} />
  {/if}
</div>
