/** The data of the overview: failures and totals, loaded again when the stream reports changes. */

import { untrack } from "svelte";
import { ApiError, get, isDenied } from "../../lib/api";
import type { Triage } from "../../lib/capacity";
import { isMaintenance, type Check } from "../../lib/catalog";
import { connection } from "../../lib/connection.svelte";
import { leader } from "../../lib/leader.svelte";
import { askEngine, type LogStatus } from "../../lib/log";
import { problemText } from "../../lib/refusals";
import { Reloaded } from "../../lib/reloaded.svelte";
import type { Api } from "../../lib/schema";
import { Steering } from "../../parts/steering/steering.svelte";
import { followWithTimeline } from "../timeline/feed.svelte";

export type Summary = Api["TotalsObject"];
export type Server = Api["AutopilotServerObject"];
export type Servers = Api["AutopilotStateObject"];

/** One late heartbeat is no failure. */
export const isFailing = (server: Server): boolean => !server.Healthy && !server.BrieflyLate;

/** A server whose state is known to differ from that of others. */
export type Differing = Api["ComparedServerObject"];

/** Settings that need a restart. */
export type Noticed = Api["OverviewObject"];

/** The minimum interval between requests for the state of the servers. */
const PAUSE_MS = 2000;

/** The stream does not report a comparison of the servers, so a quiet page asks this often. */
const COMPARISON_MS = 60_000;

async function countFailing(): Promise<number> {
  const lists = await Promise.all(["critical", "warning"].map((state) => get<Check[]>(`/v1/health/state/${state}`)));
  return lists.flatMap(({ value }) => value).filter((each) => !isMaintenance(each)).length;
}

export class Now {
  readonly triage = new Reloaded(() => get<Triage>("/v1/internal/ui/health/triage"));
  readonly #totals = new Reloaded(() => get<Summary>("/v1/internal/ui/summary"));
  readonly steering = new Steering();
  readonly findings = new Reloaded(() => get<Api["FindingObject"][]>("/v1/operator/findings"));
  /** How many checks fail. If nothing needs attention, they are those of instances that are out of service. */
  readonly failing = new Reloaded(async () => ({ value: this.triage.value?.Failures.length === 0 ? await countFailing() : 0 }));
  areServersHidden = $state(false);
  servers = $state.raw<Servers | null>(null);
  differing = $state.raw<Differing[]>([]);
  noticed = $state.raw<Noticed | null>(null);
  /** Undefined on Raft, and null if unknown. */
  log = $state.raw<LogStatus | null>();
  /** The error text while the servers do not answer. */
  outage = $state("");

  #hasCounted = $state(false);
  #isOpen = true;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #comparisonTimer: ReturnType<typeof setTimeout> | undefined;

  constructor() {
    followWithTimeline(
      { checks: "checks", services: "services", nodes: "nodes", keys: "names:" },
      {
        index: "now",
        onConnect: this.triage.reload,
        onReset: () => {
          this.triage.reload();
          void this.#count();
        },
        onChange: (topic) => {
          if (topic !== "names:") this.triage.reload();
          this.#totals.reload();
          this.#timer ??= setTimeout(() => void this.#count(), PAUSE_MS);
        },
      },
    );
    $effect(() => {
      void [connection.condition, leader.changes];
      untrack(() => void this.#count());
    });
    $effect(() => (void this.triage.value, untrack(this.failing.reload)));
    $effect(() => () => {
      this.#isOpen = false;
      clearTimeout(this.#timer);
      clearTimeout(this.#comparisonTimer);
    });
  }

  get summary(): Summary | null {
    return this.#totals.value ?? null;
  }

  /** Whether each source of problems has answered or failed, so that the problems can be counted. */
  get isLoaded(): boolean {
    return this.#hasCounted && [this.triage, this.findings, this.#totals].every((each) => each.value !== undefined || each.problem);
  }

  get isReady(): boolean {
    return this.triage.value !== undefined;
  }

  /** A known difference stays if the request fails. */
  async #readComparison(): Promise<void> {
    if (Object.keys(this.servers?.Servers ?? {}).length < 2) {
      this.differing = [];
      return;
    }
    const report = await get<Api["ComparisonObject"]>("/v1/operator/compare").catch(() => null);
    if (report) this.differing = report.value.Servers.filter((each) => each.Status === "different");
    clearTimeout(this.#comparisonTimer);
    if (this.#isOpen) this.#comparisonTimer = setTimeout(() => void this.#readComparison(), COMPARISON_MS);
  }

  async #count(): Promise<void> {
    for (const each of [this.steering, this.findings, this.#totals]) each.reload();
    const [servers, noticed] = await Promise.allSettled([
      get<Servers>("/v1/operator/autopilot/state"),
      get<Noticed>("/v1/internal/ui/overview"),
    ]);
    if (noticed.status === "fulfilled") this.noticed = noticed.value.value;
    this.areServersHidden = servers.status === "rejected" && isDenied(servers.reason);
    if (this.areServersHidden) {
      this.servers = null;
      this.log = undefined;
      this.outage = "";
    }
    if (servers.status === "fulfilled") {
      this.servers = servers.value.value;
      this.log = this.servers.Log;
      this.outage = "";
    } else if (servers.reason instanceof ApiError && servers.reason.status >= 500) {
      this.outage = problemText(servers.reason);
      this.log ??= null;
      this.log = await askEngine().catch(() => null);
    }
    this.#hasCounted = true;
    if (!this.outage) void this.#readComparison();
    // The stream does not report the end of a failure that the leader has survived.
    const hasFailure = this.log?.Available === false || (!this.outage && this.servers?.Healthy === false);
    const isRepeated = hasFailure && this.#isOpen;
    if (isRepeated) clearTimeout(this.#timer);
    this.#timer = isRepeated ? setTimeout(() => void this.#count(), PAUSE_MS) : undefined;
  }
}
