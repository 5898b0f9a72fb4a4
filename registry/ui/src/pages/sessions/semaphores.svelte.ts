/**
 * Tells the waiters of a semaphore from its holders. Both lock the key `PREFIX/SESSION`, and only
 * the list in `PREFIX/.lock` says who holds a place.
 */

import { untrack } from "svelte";
import { pulse } from "../../lib/pulse.svelte";
import { Reloaded } from "../../lib/reloaded.svelte";
import { bytesOf, textOf } from "../../lib/value";
import { readAll, type Entry } from "../kv/store";
import type { Locks } from "./session";

/** As in `registry/client_rules/locks.py`. */
const SEMAPHORE_FLAGS = "16210313421097356768";

interface Contender {
  session: string;
  key: string;
  list: string;
}

function lists(entry: Entry, session: string): boolean {
  return Boolean(textOf(bytesOf(entry.Value))?.includes(`"${session}"`));
}

async function waitingKeys(contenders: Contender[]): Promise<Set<string>> {
  const found = await readAll([...new Set(contenders.map(({ list }) => list))]);
  const isWaiting = ({ session, list }: Contender) => found.get(list)?.Flags === SEMAPHORE_FLAGS && !lists(found.get(list)!, session);
  return new Set(contenders.filter(isWaiting).map(({ key }) => key));
}

/** Returns a test for the locked keys that only stand for a wait. `locks` is reactive, by session. */
export function followWaiters(locks: () => Iterable<[string, Locks]>): (key: string) => boolean {
  const contenders = $derived(
    [...locks()].flatMap(([session, { Keys }]) =>
      Keys.filter((key) => key.endsWith(`/${session}`)).map((key) => ({ session, key, list: `${key.slice(0, -session.length)}.lock` })),
    ),
  );
  const waiting = new Reloaded(async () => ({ value: await waitingKeys(contenders) }));
  // The stream of locks does not report that a waiter has got its place.
  const beats = $derived(waiting.value?.size && pulse.beats);
  $effect(() => (void [contenders, beats], untrack(waiting.reload)));
  return (key) => waiting.value?.has(key) ?? false;
}
