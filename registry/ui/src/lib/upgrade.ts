/**
 * Reloads the tab after an upgrade of the agent. Pages load on first use, and the upgraded agent
 * no longer has the old files.
 */

import { request } from "./api";
import { base, prefix } from "./base";

/** A tab younger than this already has the current file names, so a reload would not help. */
const FRESH_MS = 10_000;

addEventListener("vite:preloadError", () => {
  if (performance.now() < FRESH_MS) return;
  const isThere = request(base.slice(prefix.length));
  isThere.then(
    () => location.reload(),
    () => {}, // the page reports that the agent is down
  );
});
