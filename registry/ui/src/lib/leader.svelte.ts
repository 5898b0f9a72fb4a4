/**
 * Whether the shown datacenter has a leader. While it has none, `request` reads stale data and
 * refuses writes, so pages need not know about it.
 *
 * The UI asks when it opens a page, when a request is slow or fails, and with each beat of `pulse`.
 */

import { untrack } from "svelte";
import { router } from "./router.svelte";
import type { Api } from "./schema";
import { words } from "./words";

export type Peer = Api["PeerObject"];
export type Outage = Api["OutageObject"];

class Leader {
  #known = $state.raw<{ datacenter: string; outage: Outage | null; address: string }>({ datacenter: "", outage: null, address: "" });
  #change = new AbortController();
  /** Counts the changes, for effects. */
  changes = $state(0);

  /** Null while there is a leader, or nothing else is known. */
  get outage(): Outage | null {
    return this.#known.datacenter === router.place.datacenter ? this.#known.outage : null;
  }

  /** Aborts when the leader is next lost, back or replaced. */
  get change(): AbortSignal {
    return this.#change.signal;
  }

  report(datacenter: string, { Outage: outage, Address: address = "" }: Api["LeaderObject"]): void {
    if (datacenter !== untrack(() => router.place.datacenter)) return;
    const known = untrack(() => this.#known);
    const hasChanged = known.datacenter === datacenter && (known.outage || known.address) ? address !== known.address : !!outage;
    this.#known = { datacenter, outage, address };
    if (!hasChanged) return;
    this.changes += 1;
    const change = this.#change;
    this.#change = new AbortController();
    change.abort();
  }
}

export const leader = new Leader();

export const leaderText = words(
  {
    noWrite: "The cluster has no leader, so nothing was changed. Try again when it is back.",
    noRead: "Only a leader knows this, and the cluster has none.",
  },
  {
    noWrite: "集群没有领导者，因此未做任何更改。请在恢复后重试。",
    noRead: "只有领导者掌握此信息，而集群当前没有领导者。",
  },
);
