/** The client of the versions of keys. */

import { path, request } from "../../lib/api";
import type { Api } from "../../lib/schema";
import type { Seen } from "../../lib/seen.svelte";
import type { Write } from "../../lib/write.svelte";
import { decode, holds, read, type Entry } from "./store";

export type Version = Api["KeyVersionObject"];
export type History = Api["KeyHistoryObject"];

const VERSIONS_MAX = 100;

/** Large values come in several pages. */
export async function historyOf(key: string, limit = VERSIONS_MAX, to?: number): Promise<History> {
  const page = decode(await (await request(path("/v1/history", key), { limit, to })).text()) as History;
  if (page.Next === null || page.Versions.length >= limit) return page;
  const rest = await historyOf(key, limit - page.Versions.length, page.Next);
  return { ...rest, Versions: [...page.Versions, ...rest.Versions] };
}

export const authorOf = (version: Version): string => version.Author?.Description || version.Author?.Address || "";

/** The write that replaces the seen version of a key by an earlier one. */
export function restoration({ Key, Index, Value, Flags }: Version, seen: Seen<Entry | null>, reason: string): Write {
  const query = { to: Index, cas: seen.value?.ModifyIndex ?? 0, reason: reason || undefined };
  return {
    seen,
    send: (send) => send("PUT", path("/v1/history-rollback", Key), query),
    isMade: async () => holds(await read(Key), { value: Value ?? "", flags: Flags }),
  };
}
