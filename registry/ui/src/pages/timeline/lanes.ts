/** Lays out the axis: a lane for each failing service or node, and one for each group of changes. */

import { grouped } from "../../lib/groups";
import { clock, day } from "../../lib/shown";
import { DAY_MS, MINUTE_MS } from "./durations";
import { groupOf, GROUPS, strongest, timeOf, toneOf, type Entry, type Row, type Tone } from "./entries";
import type { Failing } from "./feed.svelte";
import { t, translated } from "./words";

/** The time in which a check was critical ("bad") or warning. */
export interface Span {
  fromMs: number;
  toMs: number;
  tone: Tone;
}

/** Entries that are too close to be drawn apart. `rows` are the ids of their rows. */
export interface Mark {
  entry: Entry;
  tone: Tone;
  rows: string[];
}

export interface Lane {
  name: string;
  spans: Span[];
  marks: Mark[];
}

/** Further services and nodes share the last lane. */
const HEALTH_LANES_MAX = 6;

/** The most marks and spans that a lane tells apart. */
const STEPS = 300;

type Check = Partial<Pick<Entry, "Node" | "Service" | "ServiceID" | "CheckID">>;

const MAINTENANCE = /^_(node|service)_maintenance/;

const isHealth = (entry: Entry) => groupOf(entry) === "health";
const idOf = (check: Check) => `${check.Node}/${check.CheckID ?? "serfHealth"}`;
const failureOf = (status: string | undefined) => (status === "critical" || status === "failed" ? "bad" : status === "warning" ? "warn" : null);

/** The failures of each check, as the entries and the checks that fail now tell them. */
function spansOf(entries: Entry[], failing: Failing[]): (Span & { check: Check })[] {
  const changes = grouped(entries.filter(isHealth), idOf);
  const removals = grouped(
    entries.filter((entry) => entry.Action === "deregistered" && groupOf(entry) === "catalog"),
    (entry) => `${entry.Node}/${entry.ServiceID ?? ""}`,
  );
  const spans: (Span & { check: Check })[] = [];

  function add(check: Check, status: string | undefined, fromMs: number, nextMs = Infinity): void {
    const tone = failureOf(status);
    if (!tone) return;
    // A check that is removed with its service or node has no entry of its own.
    const owners = [`${check.Node}/`, `${check.Node}/${check.ServiceID ?? ""}`];
    const ends = owners.flatMap((owner) => removals.get(owner) ?? []).map(timeOf).filter((ms) => ms > fromMs);
    spans.push({ check, tone, fromMs, toMs: Math.min(nextMs, ...ends) });
  }

  for (const own of changes.values()) {
    const first = own[0]!;
    // `Previous` of a folded entry is the status before its last change, not before its first.
    add(first, first.Previous, first.FirstTime ? Date.parse(first.FirstTime) : 0, timeOf(first));
    own.forEach((entry, at) => add(entry, entry.Action, timeOf(entry), own[at + 1] && timeOf(own[at + 1]!)));
  }
  for (const check of failing) {
    if (!changes.has(idOf(check)) && !MAINTENANCE.test(check.CheckID)) add(check, check.Status, check.Since ? Date.parse(check.Since) : 0);
  }
  return spans;
}

/** Joins spans of one tone that overlap or nearly do. Critical ones come last, to be drawn on top. */
function joined(spans: Span[], stepMs: number): Span[] {
  const found: Span[] = [];
  for (const { fromMs, toMs, tone } of spans.toSorted((a, b) => b.tone.localeCompare(a.tone) || a.fromMs - b.fromMs)) {
    const last = found.at(-1);
    if (last?.tone === tone && fromMs <= last.toMs + stepMs) last.toMs = Math.max(last.toMs, toMs);
    else found.push({ fromMs, toMs, tone });
  }
  return found;
}

/** How far an axis must reach back to show all entries and failures, with a margin. */
export function filledMs(entries: Entry[], failing: Failing[], toMs: number): number {
  const firstMs = Math.min(...entries.map(timeOf), ...spansOf(entries, failing).map((span) => span.fromMs));
  return Math.max(1000, 1.05 * (toMs - firstMs));
}

/** With `byInstance`, each instance has a lane, otherwise each service. `earlier` entries tell what failed at `fromMs`. */
export function lanesOf(rows: Row[], earlier: Entry[], failing: Failing[], fromMs: number, toMs: number, byInstance: boolean): Lane[] {
  const stepMs = (toMs - fromMs) / STEPS;
  const ownerOf = (check: Check) => (byInstance && check.ServiceID ? `${check.ServiceID} · ${check.Node}` : check.Service || check.Node || "");
  const all = rows.flatMap((row) => row.entries.map((entry) => ({ entry, row: row.id })));
  const spans = spansOf([...earlier, ...all.map(({ entry }) => entry)], failing).filter((span) => span.toMs > fromMs && span.fromMs < toMs);
  const health = all.filter(({ entry }) => isHealth(entry));

  function lane(name: string, own: typeof all, ownSpans: Span[] = []): Lane {
    const inRange = own.filter(({ entry }) => timeOf(entry) >= fromMs);
    const near = grouped(inRange, ({ entry }) => String(Math.floor(timeOf(entry) / stepMs)));
    const marks = [...near.values()].map((same) => {
      const tone = strongest(same.map(({ entry }) => toneOf(entry)));
      return { entry: same.findLast(({ entry }) => toneOf(entry) === tone)!.entry, tone, rows: same.map(({ row }) => row) };
    });
    return { name, marks, spans: joined(ownSpans, stepMs) };
  }

  // Critical before warning, and the latest failure first.
  const ranked = spans.toSorted((a, b) => a.tone.localeCompare(b.tone) || b.fromMs - a.fromMs);
  const owners = [...new Set([...ranked.map(({ check }) => ownerOf(check)), ...health.map(({ entry }) => ownerOf(entry))])];
  const named = owners.length > HEALTH_LANES_MAX ? owners.slice(0, HEALTH_LANES_MAX - 1) : owners;
  const healthLane = (name: string, fits: (owner: string) => boolean) =>
    lane(name, health.filter(({ entry }) => fits(ownerOf(entry))), spans.filter(({ check }) => fits(ownerOf(check))));
  const lanes = named.map((name) => healthLane(name, (owner) => owner === name));
  if (named !== owners) lanes.push(healthLane(t("others", { n: owners.length - named.length }), (owner) => !named.includes(owner)));

  const groups = grouped(all, ({ entry }) => groupOf(entry));
  for (const group of new Set([...Object.keys(GROUPS), ...groups.keys()])) {
    const own = groups.get(group);
    if (own && group !== "health") lanes.push(lane(translated(group), own));
  }
  return lanes;
}

const TICKS_MIN = [1 / 60, 1 / 12, 1 / 4, 1, 2, 5, 10, 15, 30, 60, 120, 240, 360, 720, 1440, 2880, 4320];

/** At most `count` round local times in the range, with their labels. */
export function ticksOf(fromMs: number, toMs: number, count: number): { ms: number; label: string }[] {
  const stepMs = (TICKS_MIN.find((minutes) => (toMs - fromMs) / (minutes * MINUTE_MS) <= count) ?? TICKS_MIN.at(-1)!) * MINUTE_MS;
  const zoneMs = new Date(toMs).getTimezoneOffset() * MINUTE_MS;
  const ticks = [];
  for (let ms = Math.ceil((fromMs - zoneMs) / stepMs) * stepMs + zoneMs; ms <= toMs; ms += stepMs) {
    ticks.push({ ms, label: (ms - zoneMs) % DAY_MS ? clock(ms).slice(0, stepMs < MINUTE_MS ? undefined : -3) : day(ms) });
  }
  return ticks;
}
