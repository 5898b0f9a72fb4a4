/** A response that has no topic in the event stream, and is loaded again when a topic changes. */

import { untrack } from "svelte";
import { isDenied } from "./api";
import { followRecoveries } from "./connection.svelte";
import { problemText } from "./refusals";

/** After a request, wait at least this long, and this many times as long as it took. */
const PAUSE_MS = 500;
const PAUSE_FACTOR = 3;
const PAUSE_MS_MAX = 5000;

/** Time alone changes the answers: flapping ends, and availability moves. */
const AGE_MS_MAX = 30_000;

export class Reloaded<T> {
  /** The last response. It stays while requests fail, unless they are denied. */
  value = $state.raw<T>();
  /** The error text of the last request, or "". */
  problem = $state("");

  #isBusy = false;
  #isOutdated = false;
  #isOpen = true;
  #timer: ReturnType<typeof setTimeout> | undefined;

  /** Loads until the component that creates it is gone, at least every `ageMsMax`. */
  constructor(
    readonly ask: () => Promise<{ value: T }>,
    readonly ageMsMax = AGE_MS_MAX,
  ) {
    $effect(() => {
      followRecoveries();
      untrack(this.reload);
    });
    $effect(() => () => {
      this.#isOpen = false;
      clearTimeout(this.#timer);
    });
  }

  /** Many calls in a short time cause one request, which starts after the last of them. */
  readonly reload = (): void => {
    this.#isOutdated = true;
    if (!this.#isBusy && this.#isOpen) void this.#load();
  };

  async #load(): Promise<void> {
    clearTimeout(this.#timer);
    this.#isBusy = true;
    this.#isOutdated = false;
    const began = performance.now();
    try {
      this.value = (await this.ask()).value;
      this.problem = "";
    } catch (problem) {
      if (isDenied(problem)) this.value = undefined;
      this.problem = problemText(problem);
    }
    const pauseMs = Math.max(PAUSE_MS, PAUSE_FACTOR * (performance.now() - began));
    if (this.#isOpen) this.#timer = setTimeout(() => this.#rest(), Math.min(pauseMs, PAUSE_MS_MAX));
  }

  #rest(): void {
    this.#isBusy = false;
    if (this.#isOutdated) void this.#load();
    // A hidden tab loads again when its stream reconnects.
    else this.#timer = setTimeout(() => document.hidden || this.reload(), this.ageMsMax);
  }
}
