/** Entries of `/v1/timeline`, and how the list shows them. Entries of unknown kinds go by their fields. */

import { grouped } from "../../lib/groups";
import { router } from "../../lib/router.svelte";
import type { Api } from "../../lib/schema";
import type { IconName } from "../../parts/Icon.svelte";
import { t, translated } from "./words";

export type Author = Api["AuthorObject"];

/** One change, or `Count` changes since `FirstTime`. `Prefix`: it is about all keys that start with `Key`. */
export type Entry = Api["TimelineEntryObject"];

/** Kinds that share a filter button, and a lane of the axis. */
export const GROUPS = {
  health: ["check", "member"],
  keys: ["key"],
  releases: ["release", "commit", "note"],
  catalog: ["service", "node"],
  maintenance: ["maintenance", "drain", "weight"],
  locks: ["lock"],
  cluster: ["leader", "restore", "upgrade"],
  access: ["acl"],
};

const GROUP_OF = new Map(Object.entries(GROUPS).flatMap(([group, kinds]) => kinds.map((kind) => [kind, group])));

export const groupOf = (entry: Entry): string => GROUP_OF.get(entry.Kind) ?? entry.Kind;

const ICONS = new Map<string, IconName>([
  ["check", "pulse"],
  ["member", "nodes"],
  ["key", "kv"],
  ["release", "applications"],
  ["commit", "applications"],
  ["service", "services"],
  ["node", "nodes"],
  ["maintenance", "pause"],
  ["drain", "download"],
  ["weight", "edit"],
  ["lock", "sessions"],
  ["leader", "cluster"],
  ["restore", "restart"],
  ["upgrade", "cluster"],
  ["acl", "shield"],
]);

export const iconOf = (entry: Entry): IconName => ICONS.get(entry.Kind) ?? "events";

export const timeOf = (entry: Entry): number => Date.parse(entry.Time);

export type Tone = "bad" | "warn" | "edit" | "good" | "plain";

/** The most prominent first. */
const TONES: readonly Tone[] = ["bad", "warn", "edit", "good", "plain"];

/** A new check is critical until its first result. That is no failure. */
export const isNewCheck = ({ Kind, Action, Previous, Output }: Entry): boolean => Kind === "check" && Action === "critical" && !Previous && !Output;

export function toneOf(entry: Entry): Tone {
  const { Kind, Action } = entry;
  if (isNewCheck(entry)) return "plain";
  if (Action === "critical" || Action === "failed") return "bad";
  if (Kind === "commit" || ["warning", "aborted", "rejected", "unconfirmed", "held"].includes(Action)) return "warn";
  if (Action === "passing" || Action === "joined") return "good";
  return Kind === "key" || Kind === "release" ? "edit" : "plain";
}

export const strongest = (tones: Tone[]): Tone => TONES.find((tone) => tones.includes(tone)) ?? "plain";

/** "Key written". */
export const actionOf = (entry: Entry): string =>
  entry.Kind === "drain" ? translated(entry.Action) : t("action", { kind: translated(entry.Kind), action: translated(isNewCheck(entry) ? "registered" : entry.Action === "held" ? "waits" : entry.Action) });

/** The name of what has changed, and the address of its page if it has one. */
export function subjectOf(entry: Entry): { name: string; address?: string } {
  const { Key = "", Service, Node } = entry;
  const app = Key.split("/")[1] ?? ""; // of a release or commit; none if it concerns several
  if (entry.Kind === "commit") return { name: app || (entry.Name ?? ""), address: router.to("applications", app) };
  const release = entry.Kind === "release" && /\d+/.exec(entry.Name ?? "")?.[0];
  if (release) {
    return { name: `${app} #${release}`.trim(), address: router.to("applications", app, { tab: "releases", release }) };
  }
  if (entry.Prefix) return { name: `${Key}*`, address: router.to("kv", Key.slice(0, Key.lastIndexOf("/") + 1)) };
  if (Key) return { name: Key, address: router.to("kv", Key) };
  if (Service) return { name: Service, address: router.to("services", Service) };
  if (Node) return { name: Node, address: router.to("nodes", Node) };
  // The name of a token has its whole accessor. The start is enough, as for authors.
  return { name: (entry.Name ?? "").replace(/^(token \w{8})[\w-]{28}/, "$1") };
}

/** The address of an author, as its agent sees it: "127.0.0.1 via web-01". */
export const placeOf = ({ Address = "", Node = "" }: Author): string =>
  Address && Node ? t("via", { address: Address, node: Node }) : Address || Node;

export const nameOf = (author?: Author | null): string => author?.Description || author?.AccessorID?.slice(0, 8) || placeOf(author ?? {});

/** A line of the list: one entry, or a burst of them. */
export interface Row {
  id: string;
  /** Oldest first. */
  entries: Entry[];
  last: Entry;
}

/** A burst has at least so many entries of one author, with at most this pause between two. */
const BURST_MIN = 4;
const BURST_PAUSE_MS = 2000;

/** An agent that starts registers services and reports their checks by turns. That is one burst. */
const sourceOf = (entry: Entry) => `${entry.Kind === "check" ? "catalog" : groupOf(entry)} ${JSON.stringify(entry.Author)}`;

/** The rows for entries that are sorted by age, the oldest first in both. */
export function rowsOf(entries: Entry[]): Row[] {
  const runs: Entry[][] = [];
  entries.forEach((entry, at) => {
    const before = entries[at - 1];
    const continues = before && !before.Count && !entry.Count && sourceOf(before) === sourceOf(entry) && timeOf(entry) - timeOf(before) <= BURST_PAUSE_MS;
    if (continues) runs.at(-1)!.push(entry);
    else runs.push([entry]);
  });
  return runs
    .flatMap((run) => (run.length >= BURST_MIN ? [run] : run.map((entry) => [entry])))
    .map((run) => ({ id: run[0]!.ID, entries: run, last: run.at(-1)! }));
}

/** "Service registered × 30, Check critical × 2". */
export const summaryOf = (entries: Entry[]): string =>
  [...grouped(entries, actionOf)].map(([action, same]) => `${action}\u00a0×\u00a0${same.length}`).join(", ");

const NAMED_MAX = 3;

/** The first names of what a burst has changed, failures first: "web, db, cache, …". */
export function namesOf(entries: Entry[]): string {
  const ranked = entries.toSorted((a, b) => TONES.indexOf(toneOf(a)) - TONES.indexOf(toneOf(b)));
  const names = [...new Set(ranked.map((entry) => subjectOf(entry).name))];
  return [...names.slice(0, NAMED_MAX), ...(names.length > NAMED_MAX ? ["…"] : [])].join(", ");
}
