/** The client of the plugin `history`. */

import { agent } from "../../lib/agent.svelte";
import { get, path, send } from "../../lib/api";
import type { Page } from "../timeline/feed.svelte";

export interface Version {
  Index: number;
  /** Null if it is not known. */
  Time: string | null;
  Deleted: boolean;
  /** The history keeps no secret values. */
  Secret?: boolean;
  Value: string | null;
  /** The author's name from an auth method. `Client` is the author's address. */
  Identity: string;
  Client: string;
  Reason: string;
}

const VERSIONS_MAX = 100;

/** The history records a write with a short delay. */
const TRIES_MAX = 10;
const PAUSE_MS = 200;

/** Newest first. Waits for the version of `index`, but not longer than two seconds. */
export async function versionsOf(key: string, index: number, limit = VERSIONS_MAX): Promise<Version[]> {
  const target = path("/v1/history", key);
  for (let tries = 1; ; tries++) {
    const { Versions } = (await get<{ Versions: Version[] }>(target, { limit })).value;
    if ((Versions[0]?.Index ?? 0) >= index || tries === TRIES_MAX) return Versions;
    await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
  }
}

/** Like `versionsOf`. The history knows no tokens, so their descriptions come from the timeline. */
export async function namedVersionsOf(key: string, index: number): Promise<Version[]> {
  const versions = await versionsOf(key, index);
  if (agent.timeline === "off" || agent.accessControl === "off") return versions;
  const answer = await get<Page>("/v1/timeline", { prefix: key, limit: 1000 }).catch(() => null);
  const names = new Map(answer?.value.Entries.map((each) => [each.Index, each.Author?.Description]));
  return versions.map((each) => ({ ...each, Identity: names.get(each.Index) || each.Identity }));
}

export const authorOf = (version: Version): string => version.Identity || version.Client;

export const restore = (key: string, index: number, reason: string): Promise<unknown> =>
  send("PUT", path("/v1/history-rollback", key), { to: index, reason: reason || undefined });
