/** Formats the durations of the timeline, which are exact to the second. */

import { t } from "./words";

export const MINUTE_MS = 60_000;
export const HOUR_MS = 60 * MINUTE_MS;
export const DAY_MS = 24 * HOUR_MS;

/** "0.4 s", "40 s", "3 min 5 s", "2 h 10 min". */
export function duration(ms: number): string {
  if (ms < 950) return t("seconds", { n: Math.max(0, Math.round(ms / 100)) / 10 });
  const s = Math.round(ms / 1000);
  const parts = [
    ["days", Math.floor(s / 86_400)],
    ["hours", Math.floor(s / 3600) % 24],
    ["minutes", Math.floor(s / 60) % 60],
    ["seconds", s % 60],
  ] as const;
  const first = parts.findIndex(([, n]) => n);
  return parts.slice(first, first + 2).flatMap(([unit, n]) => (n ? [t(unit, { n })] : [])).join(" ");
}
