/** Maps indexes to times. The agent records a pair of both every few seconds. */

import { createSubscriber } from "svelte/reactivity";
import { get } from "./api";
import { router } from "./router.svelte";

type Pair = [index: number, unixMs: number];

/** `covered` is the highest index that was asked for when the pairs were loaded. */
let known = { datacenter: "", covered: -1, pairs: [] as Pair[] };
let update = (): void => {};

const subscribe = createSubscriber((changed) => {
  update = changed;
});

/** The time of the change with this `ModifyIndex`; null if it is not known (yet). */
export function changedAt(index: number): Date | null {
  subscribe();
  const { datacenter } = router.place;
  if (datacenter !== known.datacenter) known = { datacenter, covered: -1, pairs: [] };
  if (index > known.covered) void load(known, index);
  const found = known.pairs.findLast(([from]) => from <= index);
  // This clock may be behind the agent's.
  return found ? new Date(Math.min(found[1], Date.now())) : null;
}

async function load(into: typeof known, index: number): Promise<void> {
  into.covered = index;
  // Without an answer no times are shown.
  const answer = await get<Pair[]>("/v1/internal/ui/times").catch(() => null);
  if (answer) into.pairs = answer.value;
  update();
}
