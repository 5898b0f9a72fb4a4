/** What writing many keys would change. */

import { namesBelow, readAll, type Entry } from "./store";

export interface Wanted {
  key: string;
  /** In base64. */
  value: string;
  flags: number | string;
  /** With an empty `value`: a secret whose value is unknown. */
  secret?: boolean;
  /** What is deleted once it was copied here. */
  source?: Entry;
}

export interface Change extends Wanted {
  present?: Entry;
}

export type Kind = "new" | "changed" | "same" | "skipped";

export const isWritten = (wanted: Wanted, entry: Entry | undefined): boolean =>
  !!entry &&
  (entry.Value ?? "") === wanted.value &&
  String(entry.Flags) === String(wanted.flags) &&
  (!wanted.secret || !!entry.Secret);

/** An unknown secret is never written, and a stored one never overwritten: no history could restore it. */
export function kindOf(change: Change): Kind {
  if (change.secret && !change.value) return "skipped";
  if (!change.present) return "new";
  if (change.present.Secret) return change.value && isWritten(change, change.present) ? "same" : "skipped";
  return isWritten(change, change.present) ? "same" : "changed";
}

/** Compares with what is there now. */
export async function compared(wanted: readonly Wanted[]): Promise<Change[]> {
  const names = new Set(await namesBelow(commonStart(wanted.map(({ key }) => key))));
  const present = await readAll(wanted.map(({ key }) => key).filter((key) => names.has(key)));
  return wanted.map((each) => ({ ...each, present: present.get(each.key) }));
}

/** The folder that all keys are in; "" also for a single one at the top. */
function commonStart(keys: readonly string[]): string {
  let start = keys[0] ?? "";
  for (const key of keys) while (!key.startsWith(start)) start = start.slice(0, -1);
  return start.slice(0, start.lastIndexOf("/") + 1);
}
