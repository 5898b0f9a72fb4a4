/**
 * Whether the agent answers. A frozen agent keeps its connections open, so only a request that needs
 * no work can tell it from a quiet one. If that request and all others stay unanswered, they all end.
 */

import { prefix } from "./base";

const PROBE = "/v1/internal/ui/start";

/** Together, the longest time for which a page can show a dead agent as live. */
const PAUSE_MS = 3000;
const LIMIT_MS = 9000;

/** A proxy sends these statuses in place of an agent that it cannot reach. */
export const UNREACHED = [502, 504];

class Pulse {
  isSilent = $state(false);
  /** Counts the answered probes. */
  beats = $state(0);
  /** When the agent last answered, in milliseconds. */
  heardAt = 0;
  #silence = new AbortController();

  /** Aborts when a probe next reaches its time limit. */
  get silence(): AbortSignal {
    return this.#silence.signal;
  }

  /** Call this with each response: a busy agent may answer other requests before the probe. */
  hear({ status }: Response): void {
    if (UNREACHED.includes(status)) return;
    this.heardAt = Date.now();
    this.isSilent = false;
  }

  /** Probes for as long as the tab is open, while it is visible. */
  async keep(): Promise<never> {
    for (;;) {
      await new Promise((done) => setTimeout(done, PAUSE_MS));
      if (!document.hidden) await this.#probe();
    }
  }

  async #probe(): Promise<void> {
    const began = Date.now();
    const signal = AbortSignal.timeout(LIMIT_MS);
    try {
      const response = await fetch(prefix + PROBE, { signal, cache: "no-store" });
      await response.text();
      this.hear(response);
    } catch {
      // Judged below.
    }
    if (this.heardAt >= began) return void (this.beats += 1);
    this.isSilent = true;
    if (!signal.aborted) return;
    const silence = this.#silence;
    this.#silence = new AbortController();
    silence.abort(signal.reason);
  }
}

export const pulse = new Pulse();
