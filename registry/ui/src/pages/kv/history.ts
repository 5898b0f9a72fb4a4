/** What the plugin `history` knows of a key. */

import { get, path, send } from "../../lib/api";

export interface Version {
  Index: number;
  /** Null if it is not known. */
  Time: string | null;
  Deleted: boolean;
  /** The history keeps no secret values. */
  Secret?: boolean;
  Value: string | null;
  /** Who wrote it: the name that was given to an auth method, and the address. */
  Identity: string;
  Client: string;
  Reason: string;
}

const VERSIONS_MAX = 100;

/** The history has a write a moment after the key has it. */
const TRIES_MAX = 10;
const PAUSE_MS = 200;

/** Newest first. Waits for the version of `index`, but not longer than two seconds. */
export async function versionsOf(key: string, index: number, limit = VERSIONS_MAX): Promise<Version[]> {
  const target = `/v1/history/${path(key)}`;
  for (let tries = 1; ; tries++) {
    const { Versions } = (await get<{ Versions: Version[] }>(target, { limit })).value;
    if ((Versions[0]?.Index ?? 0) >= index || tries === TRIES_MAX) return Versions;
    await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
  }
}

export const authorOf = (version: Version): string => version.Identity || version.Client;

export const restore = (key: string, index: number, reason: string): Promise<unknown> =>
  send("PUT", `/v1/history-rollback/${path(key)}`, { to: index, reason: reason || undefined });
