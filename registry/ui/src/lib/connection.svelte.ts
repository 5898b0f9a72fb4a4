/** How current the open page is, and the loop that keeps it current. */

import { untrack } from "svelte";
import { ApiError, isDenied } from "./api";

/**
 * "stalled": the agent answers, but the cluster does not. "lost": the agent does not answer.
 * "refused" is final: the agent has said why. "idle": the page shows nothing that changes.
 */
export type Condition = "idle" | "connecting" | "live" | "stalled" | "lost" | "refused" | "denied";

const RETRY_MS = [200, 500, 1000, 2000, 5000];
const TOO_MANY_REQUESTS = 429;

export const connection = $state({
  condition: "idle" as Condition,
  reason: "",
  /** The page was current until then, in milliseconds; 0 if it never was. */
  currentUntil: 0,
});

/** Says how it goes. */
export type Tell = (condition: Condition, reason?: string) => void;

/** The loop of the page that is open. An older one may end after it has begun. */
let current: Tell | null = null;

/**
 * Runs `work` again and again while the tab is visible; after a failure it pauses first. Browsers
 * allow six connections to one agent, for all tabs together, so a hidden tab keeps none.
 * Returns what ends it.
 */
export function keepCurrent(work: (signal: AbortSignal, tell: Tell) => Promise<void>): () => void {
  let abort = new AbortController();
  let failures = 0;

  const tell: Tell = (condition, reason = "") => {
    if (condition === "live") failures = 0;
    if (current !== tell) return;
    if (connection.condition === "live" && condition !== "live") connection.currentUntil = Date.now();
    connection.condition = condition;
    connection.reason = reason;
  };

  async function run(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      try {
        await work(signal, tell);
      } catch (problem) {
        if (signal.aborted) return;
        const condition = judge(problem);
        tell(condition, problem instanceof Error ? problem.message : String(problem));
        if (condition === "refused" || condition === "denied") return;
        await pause(RETRY_MS[Math.min(failures++, RETRY_MS.length - 1)]!, signal);
      }
    }
  }

  function onVisible(): void {
    abort.abort();
    abort = new AbortController();
    if (!document.hidden) void run(abort.signal);
  }

  untrack(() => {
    current = tell;
    tell("connecting");
    connection.currentUntil = 0;
    document.addEventListener("visibilitychange", onVisible);
    onVisible();
  });
  return () => {
    document.removeEventListener("visibilitychange", onVisible);
    abort.abort();
    tell("idle");
  };
}

function judge(problem: unknown): Condition {
  if (isDenied(problem)) return "denied";
  if (!(problem instanceof ApiError) || !problem.status) return "lost";
  return problem.status < 500 && problem.status !== TOO_MANY_REQUESTS ? "refused" : "stalled";
}

/** Resolves after this time, or at once when the signal comes. */
export function pause(ms: number, signal: AbortSignal): Promise<void> {
  return new Promise((done) => {
    const timer = setTimeout(done, ms);
    signal.addEventListener("abort", () => (clearTimeout(timer), done()), { once: true });
  });
}

/** What an endpoint without an event stream answers, asked for again while the page is open. */
export class Latest<T> {
  value = $state.raw<T>();

  /** `ask` gets the last answer; one that waits for a change itself needs no pause. */
  constructor(ask: (signal: AbortSignal, last: T | undefined) => Promise<T>, pauseMs = 0) {
    $effect(() =>
      keepCurrent(async (signal, tell) => {
        this.value = await ask(signal, this.value).catch((problem) => {
          if (isDenied(problem)) this.value = undefined;
          throw problem;
        });
        tell("live");
        if (pauseMs) await pause(pauseMs, signal);
      }),
    );
  }
}
