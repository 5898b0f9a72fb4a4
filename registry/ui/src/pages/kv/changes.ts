/** Plans a bulk write. */

import { hasBytes } from "../../lib/paths";
import { holds, namesBelow, readAll, type Entry } from "./store";

export interface Wanted {
  key: string;
  /** In base64. */
  value: string;
  flags: number | string;
  /** For a move: the entry to delete after copying. */
  source?: Entry;
}

export interface Change extends Wanted {
  present?: Entry;
  /** When a folder moves up: the move that takes `present` away, and so must succeed first. */
  after?: Change;
}

export type Kind = "new" | "changed" | "same";

export function kindOf(change: Change): Kind {
  if (!change.present) return "new";
  if (holds(change.present, change)) return "same";
  return change.after ? "new" : "changed";
}

/** Whether this change, or one that it must wait for, passes the test. */
export const dependsOn = (change: Change, test: (each: Change) => boolean): boolean =>
  test(change) || (!!change.after && dependsOn(change.after, test));

/** Adds the stored entry, if any, to each wanted key. A change follows the one that it waits for. */
export async function compared(wanted: readonly Wanted[]): Promise<Change[]> {
  const names = new Set(await namesBelow(commonStart(wanted.map(({ key }) => key))));
  const present = await readAll(wanted.map(({ key }) => key).filter((key) => names.has(key) || hasBytes(key)));
  const changes: Change[] = wanted.map((each) => ({ ...each, present: present.get(each.key) }));
  const leaving = new Map(changes.filter(({ source }) => source && !source.Session).map((each) => [each.source!.Key, each]));
  for (const each of changes) each.after = leaving.get(each.key);
  return changes.some(({ after }) => after) ? changes.sort((a, b) => a.key.length - b.key.length) : changes;
}

/** Returns the deepest folder that contains all keys, or "" for the root. */
function commonStart(keys: readonly string[]): string {
  let start = keys[0] ?? "";
  for (const key of keys) while (!key.startsWith(start)) start = start.slice(0, -1);
  return start.slice(0, start.lastIndexOf("/") + 1);
}
