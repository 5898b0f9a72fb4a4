/** Plans a bulk write. */

import { namesBelow, readAll, type Entry } from "./store";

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
}

export type Kind = "new" | "changed" | "same";

export const isWritten = (wanted: Wanted, entry: Entry | undefined): boolean =>
  !!entry && (entry.Value ?? "") === wanted.value && String(entry.Flags) === String(wanted.flags);

export function kindOf(change: Change): Kind {
  if (!change.present) return "new";
  return isWritten(change, change.present) ? "same" : "changed";
}

/** Adds the stored entry, if any, to each wanted key. */
export async function compared(wanted: readonly Wanted[]): Promise<Change[]> {
  const names = new Set(await namesBelow(commonStart(wanted.map(({ key }) => key))));
  const present = await readAll(wanted.map(({ key }) => key).filter((key) => names.has(key)));
  return wanted.map((each) => ({ ...each, present: present.get(each.key) }));
}

/** Returns the deepest folder that contains all keys, or "" for the root. */
function commonStart(keys: readonly string[]): string {
  let start = keys[0] ?? "";
  for (const key of keys) while (!key.startsWith(start)) start = start.slice(0, -1);
  return start.slice(0, start.lastIndexOf("/") + 1);
}
