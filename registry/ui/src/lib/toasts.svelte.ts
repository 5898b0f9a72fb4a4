/** Short messages about the success or failure of an action. */

import { onDestroy } from "svelte";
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

/** Returns a function that gives an error to `show`, or shows it as a message once the calling component is gone. */
export function inPlace(show: (problem: Error) => void): (problem: unknown) => void {
  let isGone = false;
  onDestroy(() => (isGone = true));
  return (problem) => (isGone ? void attempt(() => Promise.reject(problem)) : show(problem as Error));
}

/** Runs a user's action and shows its error, if any. Returns whether it succeeded. */
export async function attempt(work: () => Promise<unknown>, done = ""): Promise<boolean> {
  try {
    await work();
    if (done) say(done);
    return true;
  } catch (problem) {
    // Signing out aborts requests, and the next user must not see their errors.
    if (problem instanceof DOMException && problem.name === "AbortError") return false;
    say(problemText(problem), { isProblem: true });
    return false;
  }
}
