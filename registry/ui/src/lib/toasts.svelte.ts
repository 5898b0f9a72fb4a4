/** Short messages about the success or failure of an action. */

import { problemText } from "./refusals";

export interface Toast {
  id: number;
  text: string;
  isProblem: boolean;
}

const SHOWN_MS = 5000;

export const toasts = $state<Toast[]>([]);
let last = 0;

export function say(text: string, { isProblem = false } = {}): void {
  const id = ++last;
  toasts.push({ id, text, isProblem });
  // An error stays until the user dismisses it.
  if (!isProblem) setTimeout(() => dismiss(id), SHOWN_MS);
}

export function dismiss(id: number): void {
  const at = toasts.findIndex((each) => each.id === id);
  if (at >= 0) toasts.splice(at, 1);
}

/** Signing out aborts requests, and the next user must not see their errors. */
export const isAborted = (problem: unknown): boolean => problem instanceof DOMException && problem.name === "AbortError";

/** Runs a user's action that is no write, such as a download, and shows its error, if any. Returns whether it succeeded. */
export async function attempt(work: () => Promise<unknown>, done = ""): Promise<boolean> {
  try {
    await work();
    if (done) say(done);
    return true;
  } catch (problem) {
    if (!isAborted(problem)) say(problemText(problem), { isProblem: true });
    return false;
  }
}
