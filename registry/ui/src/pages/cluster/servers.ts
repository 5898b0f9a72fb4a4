/** The servers as `/v1/internal/ui/cluster` reports them. */

import type { Condition } from "../../lib/log";

export interface Server {
  ID: string;
  Name: string;
  Address: string;
  Voter: boolean;
  Healthy: boolean;
  Leader: boolean;
  AppliedIndex: number;
  CommitIndex: number;
  /** The number of the leader's entries that this server lacks. */
  LagEntries: number;
  /** Negative if there was no contact yet. */
  LastContactMs: number;
  Version: string;
  LogEngine?: Condition;
}

export interface Cluster {
  Leader: string;
  Term: number;
  Servers: Server[];
}

/** The state of the servers at one time. */
export interface Sample {
  atS: number;
  cluster: Cluster;
}

/** How many servers may fail before writes stop. Raft needs a majority of the voters, an engine one. */
export function tolerance({ Servers }: Cluster, isOnEngine: boolean): number {
  const voters = Servers.filter((server) => server.Voter);
  const needed = isOnEngine ? 1 : Math.floor(voters.length / 2) + 1;
  return Math.max(0, voters.filter((server) => server.Healthy).length - needed);
}

/** Returns a server's lag in entries, for each sample. */
export function lags(samples: readonly Sample[], id: string): (number | null)[] {
  return samples.map((sample) => sample.cluster.Servers.find((server) => server.ID === id)?.LagEntries ?? null);
}

/** Returns the changes per second between consecutive samples. */
export function rates(samples: readonly Sample[]): (number | null)[] {
  const highest = samples.map((sample) => Math.max(...sample.cluster.Servers.map((server) => server.CommitIndex)));
  return samples.map((sample, at) => {
    const before = samples[at - 1];
    if (!before) return null;
    return Math.max(0, (highest[at]! - highest[at - 1]!) / (sample.atS - before.atS));
  });
}
