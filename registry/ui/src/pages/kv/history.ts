/** The client of the versions of keys. */

import { get, path, send } from "../../lib/api";
import type { Api } from "../../lib/schema";

export type Version = Api["KeyVersionObject"];
export type History = Api["KeyHistoryObject"];

const VERSIONS_MAX = 100;

/** Large values come in several pages. */
export async function historyOf(key: string, limit = VERSIONS_MAX, to?: number): Promise<History> {
  const page = (await get<History>(path("/v1/history", key), { limit, to })).value;
  if (page.Next === null || page.Versions.length >= limit) return page;
  const rest = await historyOf(key, limit - page.Versions.length, page.Next);
  return { ...rest, Versions: [...page.Versions, ...rest.Versions] };
}

export const authorOf = (version: Version): string => version.Author?.Description || version.Author?.Address || "";

export const restore = (key: string, index: number, reason: string): Promise<unknown> =>
  send("PUT", path("/v1/history-rollback", key), { to: index, reason: reason || undefined });
