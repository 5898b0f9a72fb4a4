/** The servers as `/v1/internal/ui/cluster` reports them. */

import { get } from "../../lib/api";
import type { Api } from "../../lib/schema";

export type Server = Api["ServerObject"];
export type Cluster = Api["ClusterObject"];

/** The progress of the log at one time. `LagEntries` has the followers by ID. */
export type Sample = Omit<Api["SampleObject"], "AgeMs"> & { atS: number };

/** A new leader knows nothing about a server until that has accepted an entry from it. */
export const isKnown = (server: Server): boolean => server.AppliedIndex > 0;

export function sampleOf({ Servers }: Cluster): Sample {
  return {
    atS: Date.now() / 1000,
    CommitIndex: Math.max(0, ...Servers.map((server) => server.CommitIndex)),
    LagEntries: Object.fromEntries(Servers.filter((server) => !server.Leader && isKnown(server)).map((server) => [server.ID, server.LagEntries])),
  };
}

/** Returns the samples that the leader has kept. */
export async function pastSamples(signal: AbortSignal): Promise<Sample[]> {
  const { value } = await get<(Omit<Sample, "atS"> & { AgeMs: number })[]>("/v1/internal/ui/cluster-history", {}, { signal });
  return value.map(({ AgeMs, ...sample }) => ({ ...sample, atS: (Date.now() - AgeMs) / 1000 }));
}

/** How many servers may fail before writes stop. Raft needs a majority of the voters, an engine one. */
export function tolerance({ Servers }: Cluster, isOnEngine: boolean): number {
  const voters = Servers.filter((server) => server.Voter);
  const needed = isOnEngine ? 1 : Math.floor(voters.length / 2) + 1;
  return Math.max(0, voters.filter((server) => server.Healthy).length - needed);
}

/** Returns a server's lag in entries, for each sample. */
export function lags(samples: readonly Sample[], id: string): (number | null)[] {
  return samples.map((sample) => sample.LagEntries[id] ?? null);
}

/** Returns the changes per second between consecutive samples. */
export function rates(samples: readonly Sample[]): (number | null)[] {
  return samples.map((sample, at) => {
    const before = samples[at - 1];
    if (!before) return null;
    return Math.max(0, (sample.CommitIndex - before.CommitIndex) / (sample.atS - before.atS));
  });
}
