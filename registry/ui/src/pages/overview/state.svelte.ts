/** The data of the overview: failing checks from the stream, and totals reloaded after changes. */

import { untrack } from "svelte";
import { SvelteMap } from "svelte/reactivity";
import { ApiError, get, isDenied, path } from "../../lib/api";
import { connection } from "../../lib/connection.svelte";
import { grouped } from "../../lib/groups";
import { leader } from "../../lib/leader.svelte";
import { askEngine, type Condition, type LogStatus } from "../../lib/log";
import { followWithTimeline } from "../timeline/feed.svelte";

export interface Check {
  Node: string;
  CheckID: string;
  Name: string;
  Status: string;
  Output: string;
  ServiceName: string;
  ModifyIndex: number;
}

export interface Summary {
  Nodes: number;
  Services: number;
  Instances: number;
  Keys: number;
  HasMoreKeys: boolean;
}

export interface Server {
  ID: string;
  Name: string;
  Address: string;
  LastContact: string;
  Healthy: boolean;
  Status: "leader" | "voter" | "non-voter";
  LogEngine?: Condition;
}

export interface Servers {
  FailureTolerance: number;
  Servers: Record<string, Server>;
  Leader: string;
  Log?: LogStatus;
}

/** Flapping checks and settings that need a restart. */
export interface Noticed {
  Flapping: {
    Node: string;
    CheckID: string;
    Name: string;
    ServiceName: string;
    Changes: number;
    SinceMs: number;
  }[];
  WaitsForRestart: string[];
}

/** A certificate that has expired or expires soon. `AtS` is in seconds since 1970. */
export interface Expiry {
  Node: string;
  IsAuthority: boolean;
  AtS: number;
}

/** The minimum interval between requests for the totals. */
const PAUSE_MS = 2000;

const isFailing = (check: Check) => check.Status === "critical" || check.Status === "warning";

export class Now {
  /** The failing checks of each node. */
  readonly failing = new SvelteMap<string, Check[]>();
  isReady = $state(false);
  areServersHidden = $state(false);
  summary = $state.raw<Summary | null>(null);
  servers = $state.raw<Servers | null>(null);
  noticed = $state.raw<Noticed | null>(null);
  expiries = $state.raw<Expiry[]>([]);
  /** Undefined on Raft, and null if unknown. */
  log = $state.raw<LogStatus | null>();
  /** The error text while the servers do not answer. */
  outage = $state("");

  /** Nodes that the stream updated during a load. The load must not overwrite them. */
  #fresh = new Set<string>();
  #isOpen = true;
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor() {
    followWithTimeline(
      { checks: "checks", keys: "names:" },
      {
        index: "now",
        onConnect: () => void this.#load(),
        onReset: () => void Promise.all([this.#load(), this.#count()]),
        onChange: (topic, name, value) => {
          if (topic === "checks") this.#take(name, (value as Check[] | null) ?? []);
          this.#timer ??= setTimeout(() => void this.#count(), PAUSE_MS);
        },
      },
    );
    // Do not wait for the stream: it takes time to connect, and needs a leader.
    void this.#load();
    const isLeaderless = $derived(leader.outage !== null);
    $effect(() => {
      void [connection.condition, isLeaderless];
      untrack(() => void this.#count());
    });
    $effect(() => () => {
      this.#isOpen = false;
      clearTimeout(this.#timer);
    });
  }

  #take(node: string, checks: Check[]): void {
    this.#fresh.add(node);
    const failing = checks.filter(isFailing);
    if (failing.length) this.failing.set(node, failing);
    else this.failing.delete(node);
  }

  async #load(): Promise<void> {
    this.#fresh.clear();
    const ask = (state: string) => get<Check[]>(path("/v1/health/state", state));
    const found = await Promise.all([ask("critical"), ask("warning")]).catch(() => null);
    if (!found) return; // the stream reports the error
    const byNode = grouped(found.flatMap(({ value }) => value), (check) => check.Node.toLowerCase());
    for (const node of [...this.failing.keys(), ...byNode.keys()]) {
      if (this.#fresh.has(node)) continue;
      const checks = byNode.get(node);
      if (checks) this.failing.set(node, checks);
      else this.failing.delete(node);
    }
    this.isReady = true;
  }

  async #count(): Promise<void> {
    // Not with the others: they wait for a leader, and an expired certificate may be why there is none.
    get<Expiry[]>("/v1/internal/ui/certificates").then(
      ({ value }) => (this.expiries = value),
      () => (this.expiries = []),
    );
    const [summary, servers, noticed] = await Promise.allSettled([
      get<Summary>("/v1/internal/ui/summary"),
      get<Servers>("/v1/operator/autopilot/state"),
      get<Noticed>("/v1/internal/ui/overview"),
    ]);
    if (summary.status === "fulfilled") this.summary = summary.value.value;
    if (noticed.status === "fulfilled") this.noticed = noticed.value.value;
    this.areServersHidden = servers.status === "rejected" && isDenied(servers.reason);
    if (this.areServersHidden) this.servers = null;
    if (servers.status === "fulfilled") {
      this.servers = servers.value.value;
      this.log = this.servers.Log;
      this.outage = "";
    } else if (servers.reason instanceof ApiError && servers.reason.status >= 500) {
      this.outage = servers.reason.message;
      this.log ??= null;
      this.log = await askEngine().catch(() => null);
    }
    // The stream does not report the end of a failure that the leader has survived.
    const isRepeated = this.log?.Available === false && this.#isOpen;
    if (isRepeated) clearTimeout(this.#timer);
    this.#timer = isRepeated ? setTimeout(() => void this.#count(), PAUSE_MS) : undefined;
  }
}
