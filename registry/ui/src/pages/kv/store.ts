/** Reads and writes keys. */

import { neededText } from "../../lib/access/denials";
import { ApiError, inquire, path, request, type Query } from "../../lib/api";
import { hasBytes } from "../../lib/paths";
import type { Api } from "../../lib/schema";
import { haveSameIndex, Seen } from "../../lib/seen.svelte";
import { base64Of } from "../../lib/value";
import type { Send, Write } from "../../lib/write.svelte";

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

/** Parses JSON, and keeps flags of 64 bits as strings. */
export const decode = (text: string) => JSON.parse(text.replace(/"Flags": ?(\d{16,})/g, '"Flags":"$1"'));
const encode = (value: unknown) => JSON.stringify(value).replace(/"Flags":"(\d+)"/g, '"Flags":$1');

const place = (key: string): string => path("/v1/kv", key);

async function find<T>(key: string, query: Query, none: T): Promise<T> {
  try {
    const response = await request(place(key), query);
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

export const seenKey = (key: string, entry: Entry | null): Seen<Entry | null> => new Seen(entry, () => read(key), haveSameIndex);

/** Whether an entry has this value, in base64, and these flags. */
export const holds = (entry: Entry | null | undefined, { value, flags }: { value: string; flags: number | string }): boolean =>
  !!entry && (entry.Value ?? "") === value && BigInt(entry.Flags) === BigInt(flags);

/** The `ModifyIndex` of each key with this prefix. */
export const versionsBelow = async (prefix: string): Promise<Map<string, number>> =>
  new Map((await readBelow(prefix)).map(({ Key, ModifyIndex }) => [Key, ModifyIndex]));

export const namesBelow = (prefix: string): Promise<string[]> => find(prefix, { keys: true }, []);

/** The keys and folders that are in a folder, or null if it does not exist. An empty folder is a key that ends with a slash. */
export async function namesIn(folder: string): Promise<string[] | null> {
  const names = await find<string[]>(folder, { keys: true, separator: "/" }, []);
  return names.length ? names.filter((name) => name !== folder) : null;
}

/** Writes a key if its `ModifyIndex` is `cas` (0: a new key). Returns whether it was written. A dry run cannot check the index. */
export const write = (
  send: Send,
  key: string,
  value: Uint8Array,
  { cas, flags, reason = "", isDryRun = false }: { cas: number; flags: number | string; reason?: string; isDryRun?: boolean },
): Promise<boolean> => send("PUT", place(key), { cas: isDryRun ? undefined : cas, flags, reason: reason || undefined, "dry-run": isDryRun }, value);

/** The write that replaces the seen version of a key. */
export function replacement(key: string, seen: Seen<Entry | null>, value: Uint8Array | Promise<Uint8Array>, flags: number | string, reason = ""): Write {
  const cas = seen.value?.ModifyIndex ?? 0;
  return {
    seen,
    send: async (send) => write(send, key, await value, { cas, flags, reason }),
    isMade: async () => holds(await read(key), { value: base64Of(await value), flags }),
  };
}

/** Deletes a key if its `ModifyIndex` is `cas`, or with "all" a whole folder. */
export const remove = (send: Send, name: string, cas: number | "all"): Promise<boolean> =>
  send("DELETE", place(name), cas === "all" ? { recurse: true } : { cas });

const bodyOf = (operations: Operation[]): string => encode(operations.map((KV) => ({ KV })));

/** Returns the positions of the operations whose key has changed. Throws for any other failure of a transaction. */
function overtakenOf(problem: unknown, operations: Operation[]): number[] {
  if (!(problem instanceof ApiError) || problem.status !== CONFLICT || !problem.message.startsWith("{")) throw problem;
  const { Errors } = JSON.parse(problem.message) as { Errors: { OpIndex: number; What: string }[] };
  const other = Errors.find(({ What }) => !What.endsWith("index is stale"));
  if (!other) return Errors.map(({ OpIndex }) => OpIndex);
  const { Key, Verb } = operations[other.OpIndex]!;
  const isDenied = other.What.startsWith("Permission denied");
  throw new Error(isDenied ? neededText({ Resource: "key", Access: Verb === "get-or-empty" ? "read" : "write", Name: Key }) : other.What);
}

/** Applies all operations or none. Returns the positions of those whose key has changed. */
export const transact = (send: Send, operations: Operation[], { reason = "", isDryRun = false }): Promise<number[]> =>
  send("PUT", "/v1/txn", { reason: reason || undefined, "dry-run": isDryRun }, bodyOf(operations)).then(
    () => [],
    (problem) => overtakenOf(problem, operations),
  );

/** Reads these keys. Missing keys are left out. */
export async function readAll(keys: readonly string[]): Promise<Map<string, Entry>> {
  const found = new Map<string, Entry>();
  for (const key of keys.filter(hasBytes)) {
    const entry = await read(key);
    if (entry) found.set(key, entry);
  }
  const texts = keys.filter((key) => !hasBytes(key));
  for (let first = 0; first < texts.length; first += OPERATIONS_MAX) {
    const part = texts.slice(first, first + OPERATIONS_MAX);
    const asked = part.map((Key): Operation => ({ Verb: "get-or-empty", Key }));
    const response = await inquire("/v1/txn", bodyOf(asked)).catch((problem) => (overtakenOf(problem, asked), Promise.reject(problem)));
    const { Results } = decode(await response.text()) as { Results: { KV: Entry }[] | null };
    for (const { KV: entry } of Results ?? []) {
      if (entry.ModifyIndex) found.set(entry.Key, entry);
    }
  }
  return found;
}
