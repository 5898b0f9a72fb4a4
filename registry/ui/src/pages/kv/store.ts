/** Reads and writes keys. */

import { neededText } from "../../lib/access/denials";
import { ApiError, path, request, type Query } from "../../lib/api";
import type { Api } from "../../lib/schema";
import { Seen } from "../../lib/seen.svelte";

export interface Entry extends Omit<Api["KvEntryObject"], "Flags"> {
  /** 64 bits. A string if it is too large for a JavaScript number. */
  Flags: number | string;
}

export interface Operation {
  Verb: "get-or-empty" | "cas" | "delete-cas";
  Key: string;
  Value?: string;
  Flags?: number | string;
  Index?: number;
}

/** The maximum number of operations in a transaction. */
export const OPERATIONS_MAX = 64;

const NOT_FOUND = 404;
const CONFLICT = 409;

const decode = (text: string) => JSON.parse(text.replace(/"Flags": ?(\d{16,})/g, '"Flags":"$1"'));
const encode = (value: unknown) => JSON.stringify(value).replace(/"Flags":"(\d+)"/g, '"Flags":$1');

const place = (key: string): string => path("/v1/kv", key);

async function find<T>(key: string, query: Query, none: T): Promise<T> {
  try {
    const response = await request("GET", place(key), query);
    return decode(await response.text()) as T;
  } catch (problem) {
    if (problem instanceof ApiError && problem.status === NOT_FOUND) return none;
    throw problem;
  }
}

export const read = async (key: string): Promise<Entry | null> =>
  (await find<Entry[]>(key, {}, []))[0] ?? null;

/** Returns all entries with this prefix. */
export const readBelow = (prefix: string): Promise<Entry[]> => find(prefix, { recurse: true }, []);

export const seenKey = (entry: Entry): Seen<Entry | null> => new Seen<Entry | null>(entry, () => read(entry.Key));

/** The `ModifyIndex` of each key with this prefix. */
export const versionsBelow = async (prefix: string): Promise<Map<string, number>> =>
  new Map((await readBelow(prefix)).map(({ Key, ModifyIndex }) => [Key, ModifyIndex]));

export const namesBelow = (prefix: string): Promise<string[]> => find(prefix, { keys: true }, []);

/** The keys and folders that are in a folder, or null if it does not exist. An empty folder is a key that ends with a slash. */
export async function namesIn(folder: string): Promise<string[] | null> {
  const names = await find<string[]>(folder, { keys: true, separator: "/" }, []);
  return names.length ? names.filter((name) => name !== folder) : null;
}

/** Writes a key if its `ModifyIndex` is `cas` (0: a new key). Returns whether it was written. */
export async function write(
  key: string,
  value: Uint8Array<ArrayBuffer>,
  { cas, flags = 0, reason = "" }: { cas: number; flags?: number | string; reason?: string },
): Promise<boolean> {
  const query = { cas, flags, reason: reason || undefined };
  const response = await request("PUT", place(key), query, { body: value });
  return (await response.text()).trim() === "true";
}

/** Deletes a key if its `ModifyIndex` is `cas`, or with "all" a whole folder. */
export async function remove(name: string, cas: number | "all"): Promise<boolean> {
  const response = await request("DELETE", place(name), cas === "all" ? { recurse: true } : { cas });
  return (await response.text()).trim() === "true";
}

/** Applies all operations or none. `refused` has the positions of the conflicting ones. */
export async function transact(
  operations: Operation[],
  reason = "",
): Promise<{ entries: Entry[]; refused: number[] }> {
  const isRead = operations.every(({ Verb }) => Verb === "get-or-empty");
  const body = encode(operations.map((KV) => ({ KV })));
  try {
    const response = await request("PUT", "/v1/txn", { reason: reason || undefined }, { body, isRead });
    const { Results } = decode(await response.text()) as { Results: { KV: Entry }[] | null };
    return { entries: (Results ?? []).map(({ KV }) => KV), refused: [] };
  } catch (problem) {
    if (!(problem instanceof ApiError) || problem.status !== CONFLICT) throw problem;
    const { Errors } = JSON.parse(problem.message) as { Errors: { OpIndex: number; What: string }[] };
    // A transaction reports a denial as a conflict too.
    const denied = Errors.find(({ What }) => What.startsWith("Permission denied"));
    if (denied) throw new Error(neededText({ Resource: "key", Access: "write", Name: operations[denied.OpIndex]!.Key }));
    return { entries: [], refused: Errors.map(({ OpIndex }) => OpIndex) };
  }
}

/** Reads these keys. Missing keys are left out. */
export async function readAll(keys: readonly string[]): Promise<Map<string, Entry>> {
  const found = new Map<string, Entry>();
  for (let first = 0; first < keys.length; first += OPERATIONS_MAX) {
    const part = keys.slice(first, first + OPERATIONS_MAX);
    const asked = part.map((Key): Operation => ({ Verb: "get-or-empty", Key }));
    for (const entry of (await transact(asked)).entries) {
      if (entry.ModifyIndex) found.set(entry.Key, entry);
    }
  }
  return found;
}
