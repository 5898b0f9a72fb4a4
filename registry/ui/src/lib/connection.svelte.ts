/** The connection state of the open page, and the loop that reconnects. */

import { untrack } from "svelte";
import { ApiError, checkLeader, isDenied } from "./api";
import { leader } from "./leader.svelte";
import { pulse } from "./pulse.svelte";
import { problemText } from "./refusals";

/**
 * "stalled": the agent answers, but the cluster does not. "lost": the agent does not answer.
 * "refused" and "denied" (403) end the retries. "idle": the page has no live data.
 */
export type Condition = "idle" | "connecting" | "live" | "stalled" | "lost" | "refused" | "denied";

const RETRY_MS = [200, 500, 1000, 2000, 5000];
const TOO_MANY_REQUESTS = 429;

class Connection {
  /** What the page's own loop has reported. */
  reported = $state<Condition>("idle");
  reason = $state("");
  /** The page was current until then, in milliseconds; 0 if it never was. */
  currentUntil = $state(0);
  readonly condition: Condition = $derived(pulse.isSilent ? "lost" : this.reported);
  /** Whether the page shows data that may no longer be true. */
  readonly isStale: boolean = $derived(!!leader.outage || ["stalled", "lost", "refused"].includes(this.condition));
}

export const connection = new Connection();

/** In an effect: runs it again when the agent is lost or back, or the leader changes. */
export const followRecoveries = (): void => void [pulse.isSilent, leader.changes];

/** Reports the state of the connection. */
export type Report = (condition: Condition, reason?: string) => void;

/** The reporter of the open page. The loop of the previous page may still be running. */
let current: Report | null = null;

/**
 * Repeats `work` while the tab is visible, with a pause after each failure. Browsers allow six
 * connections per host across all tabs, so a hidden tab closes its own. It also starts again when the
 * leader changes: a read may wait at the old one, or must change between stale and current data.
 * Returns a stop function.
 */
export function keepCurrent(work: (signal: AbortSignal, report: Report) => Promise<void>): () => void {
  let abort = new AbortController();
  let failures = 0;

  const report: Report = (condition, reason = "") => {
    if (condition === "live") failures = 0;
    if (condition === "stalled" && !leader.outage) void checkLeader();
    if (current !== report) return;
    if (connection.reported === "live" && condition !== "live") connection.currentUntil = pulse.isSilent ? pulse.heardAt : Date.now();
    connection.reported = condition;
    connection.reason = reason;
  };

  async function run(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      try {
        await work(signal, report);
      } catch (problem) {
        if (signal.aborted) return;
        const condition = conditionOf(problem);
        report(condition, problemText(problem));
        if (condition === "refused" || condition === "denied") return;
        await pause(RETRY_MS[Math.min(failures++, RETRY_MS.length - 1)]!, signal);
      }
    }
  }

  function restart(): void {
    abort.abort();
    abort = new AbortController();
    leader.change.addEventListener("abort", restart, { signal: abort.signal });
    if (!document.hidden) void run(abort.signal);
  }

  untrack(() => {
    current = report;
    report("connecting");
    connection.currentUntil = 0;
    document.addEventListener("visibilitychange", restart);
    restart();
  });
  return () => {
    document.removeEventListener("visibilitychange", restart);
    abort.abort();
    report("idle");
  };
}

function conditionOf(problem: unknown): Condition {
  if (isDenied(problem)) return "denied";
  if (!(problem instanceof ApiError) || !problem.status) return "lost";
  return problem.status < 500 && problem.status !== TOO_MANY_REQUESTS ? "refused" : "stalled";
}

/** Resolves after `ms`, or as soon as the signal aborts. */
export function pause(ms: number, signal: AbortSignal): Promise<void> {
  return new Promise((done) => {
    const timer = setTimeout(done, ms);
    signal.addEventListener("abort", () => (clearTimeout(timer), done()), { once: true });
  });
}

/** The latest response of an endpoint that has no event stream. */
export class Latest<T> {
  value = $state.raw<T>();

  /**
   * `ask` receives the previous response, for a blocking read. After an interruption it receives none,
   * so that the page learns at once that it is current again.
   */
  constructor(ask: (signal: AbortSignal, last: T | undefined) => Promise<T>, pauseMs = 0) {
    let answered: AbortSignal | undefined;
    $effect(() =>
      keepCurrent(async (signal, report) => {
        this.value = await ask(signal, answered === signal ? this.value : undefined).catch((problem) => {
          answered = undefined;
          if (isDenied(problem)) this.value = undefined;
          throw problem;
        });
        answered = signal;
        report("live");
        if (pauseMs) await pause(pauseMs, signal);
      }),
    );
  }
}
