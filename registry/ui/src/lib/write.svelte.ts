/**
 * The one path of every write. A page describes its write as a `Write`, and `Writer` then
 *
 * - sends it once, however often the user presses the button;
 * - stops if the stored data is no longer what the user has seen;
 * - looks at the stored data if the response is lost, and says what has happened.
 *
 * Pages get the function that sends a write only from here.
 */

import { onDestroy, untrack } from "svelte";
import { ApiError, unguardedWrite, withBody, type Query } from "./api";
import { pulse } from "./pulse.svelte";
import { problemText } from "./refusals";
import type { Seen } from "./seen.svelte";
import { isAborted, say } from "./toasts.svelte";
import { words } from "./words";

const t = words(
  {
    changed: "Someone else has made a change, so nothing was done. Review the change, and confirm again to go on.",
    unknown: "The change may have been made: look before you repeat it.",
    absent: "So far, the servers do not have this change. You can send it again.",
    wasMade: "The answer was lost, but the servers have made the change",
  },
  {
    changed: "其他人在此期间做了更改，因此未执行任何操作。请查看更改，再次确认即可继续。",
    unknown: "更改可能已生效，请先查看再重试。",
    absent: "服务器上目前没有此更改。可以再次提交。",
    wasMade: "响应已丢失，但服务器已完成更改",
  },
);

/** Sends a request with a body as in `withBody`, and returns the decoded response. Throws `ApiError`. */
export type Send = <T = unknown>(method: "PUT" | "DELETE" | "POST", target: string, query?: Query, body?: unknown) => Promise<T>;

/** Create it when the user confirms, from the values that the form then shows. */
export interface Write {
  /** What the write replaces or deletes. Null if it only adds something, or names its subject by a number or an ID. */
  seen: Pick<Seen<unknown>, "isCurrent"> | null;
  /** If the API has a check-and-set, pass it the seen index, and return false if it fails. */
  send: (send: Send) => Promise<unknown>;
  /** After a lost response: whether the stored data has this very change. Undefined if the data cannot tell. */
  isMade: () => Promise<boolean | undefined>;
  /** Called once the change is made, even if its component is gone. */
  done?: () => void;
}

/** Why the last write is not done. After "unknown" and "absent", its response was lost. */
export type Setback = "" | "failed" | "changed" | "unknown" | "absent";

const CONFLICT = 409;

/** Whether the last click or key press has begun a write. */
let hasWritten = false;

// A fast server answers within a double click. The second click must not confirm the conflict that
// the first has found, or press whatever has appeared under the pointer. A held key is the same.
function dropRepeated(event: Event, isRepeated: boolean): void {
  if (!isRepeated) hasWritten = false;
  else if (hasWritten || (event.target as Element).closest?.("[role=dialog] button")) {
    event.preventDefault();
    event.stopImmediatePropagation();
  }
}
addEventListener("click", (event) => dropRepeated(event, event.detail > 1), { capture: true });
addEventListener("keydown", (event) => dropRepeated(event, event.repeat && event.key === "Enter"), { capture: true });

/** Create it in a component, and show it with `parts/WriteProblem.svelte`. */
export class Writer {
  isRunning = $state(false);
  setback = $state<Setback>("");
  /** The error of the last write, if any. */
  error = $state.raw<unknown>();

  /** A write whose response was lost. It may still arrive, so it is looked for while the component lives. */
  #lost: Write | undefined;
  #isGone = false;

  /** A setback that comes while the form is not shown becomes a message. */
  constructor(private readonly isShown = () => true) {
    onDestroy(() => (this.#isGone = true));
    $effect(() => {
      void pulse.beats;
      if (!untrack(() => this.isRunning)) void untrack(() => this.#look());
    });
  }

  /** The advice for the setback, or "". */
  get advice(): string {
    return this.setback && this.setback !== "failed" ? t(this.setback) : "";
  }

  async run(write: Write): Promise<void> {
    if (this.isRunning) return;
    this.isRunning = hasWritten = true;
    try {
      if (!(this.#lost && (await this.#look()))) await this.#send(write);
    } catch (problem) {
      if (!isAborted(problem)) await this.#fail(problem);
    }
    this.isRunning = false;
    if (this.setback && (this.#isGone || !this.isShown())) {
      say([this.error && problemText(this.error).replace(/\.$/, ""), this.advice].filter(Boolean).join(". "), { isProblem: true });
    }
  }

  /** Forgets the setback, for a form that has changed or a dialog that has closed. */
  readonly reset = (): void => {
    this.setback = "";
    this.error = this.#lost = undefined;
  };

  async #send(write: Write): Promise<void> {
    this.reset();
    if (write.seen && !(await write.seen.isCurrent())) return void (this.setback = "changed");
    const isRefused = await write.send(this.#sender(write)).then(
      (result) => result === false,
      async (problem) => {
        if (problem instanceof ApiError && problem.status === CONFLICT && write.seen && !(await write.seen.isCurrent())) return true;
        throw problem;
      },
    );
    if (!isRefused) return write.done?.();
    await write.seen?.isCurrent();
    this.setback = "changed";
  }

  #sender(write: Write): Send {
    return async (method, target, query = {}, body) => {
      try {
        const text = await (await unguardedWrite(method, target, query, withBody(body))).text();
        return text ? JSON.parse(text) : null;
      } catch (problem) {
        // Any other error has broken off the response.
        if (problem instanceof ApiError ? problem.isOutcomeUnknown : !isAborted(problem)) this.#lost = write;
        throw problem;
      }
    };
  }

  async #fail(problem: unknown): Promise<void> {
    this.error = problem;
    this.setback = this.#lost ? "unknown" : "failed";
    if (!pulse.isSilent) await this.#look();
  }

  /** Looks for the lost write, and finishes it if it was made. After an error, the next beat looks again. */
  async #look(): Promise<boolean> {
    const write = this.#lost;
    if (!write) return false;
    const isMade = await write.isMade().catch(() => undefined);
    if (this.#lost !== write) return true; // another look was faster
    if (!isMade) {
      this.setback = isMade === false ? "absent" : "unknown";
      return false;
    }
    this.reset();
    say(t("wasMade"));
    write.done?.();
    return true;
  }
}

/** An ID by which a write can recognize its own result. Pages that come by plain HTTP lack `crypto.randomUUID`. */
export const randomId = (): string =>
  [4, 2, 2, 2, 6].map((size) => Array.from(crypto.getRandomValues(new Uint8Array(size)), (byte) => byte.toString(16).padStart(2, "0")).join("")).join("-");
