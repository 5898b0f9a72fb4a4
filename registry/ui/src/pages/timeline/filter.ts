/** What a timeline shows. The parameters of the address have the names of those of the API. */

import type { Query } from "../../lib/api";
import { router } from "../../lib/router.svelte";
import { DAY_MS, HOUR_MS, MINUTE_MS } from "./durations";

export const RANGES = new Map([
  ["10m", 10 * MINUTE_MS],
  ["1h", HOUR_MS],
  ["6h", 6 * HOUR_MS],
  ["24h", DAY_MS],
  ["7d", 7 * DAY_MS],
]);

export interface Filter {
  rangeMs: number;
  /** The end of the range; without it, the range ends now. */
  untilMs?: number;
  kind?: string;
  service?: string;
  node?: string;
  /** With a service or node, these keys are shown in addition. "" means all keys. */
  prefix?: string;
  /** Only this key among those with the prefix. */
  key?: string;
}

export const parameter = (name: string): string | undefined => router.place.query.get(name) || undefined;

/** The range that the address names, or else this one. */
export const chosenRange = (usual: string): number => RANGES.get(parameter("since") ?? "") ?? RANGES.get(usual)!;

export function queryOf({ rangeMs, untilMs, kind, service, node, prefix }: Filter): Query {
  const text = (ms: number) => new Date(ms).toISOString();
  // A duration counts from the agent's clock, which may differ from the browser's.
  const range = untilMs ? { since: text(untilMs - rangeMs), until: text(untilMs) } : { since: `${rangeMs / 1000}s` };
  return { ...range, kind, service, node, prefix };
}

/** The address of the Timeline page with this filter. */
export function addressOf({ rangeMs, service, node, prefix }: Filter): string {
  const since = [...RANGES].find(([, ms]) => ms === rangeMs)?.[0];
  const allKeys = prefix !== "" ? {} : service || node ? { keys: "1" } : { kind: "key,lock" };
  const pairs = Object.entries({ since, service, node, prefix, ...allKeys }).filter(([, value]) => value);
  return router.to("timeline", "", Object.fromEntries(pairs) as Record<string, string>);
}
