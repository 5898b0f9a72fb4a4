/**
 * Whether the shown datacenter has a leader. While it has none, `request` reads stale data and
 * refuses writes, so pages need not know about it.
 *
 * The UI asks when it opens a page, and when a request is slow or fails. Only during an outage does
 * it ask at intervals.
 */

import { untrack } from "svelte";
import { router } from "./router.svelte";
import type { Api } from "./schema";
import { words } from "./words";

export type Peer = Api["PeerObject"];
export type Outage = Api["OutageObject"];

class Leader {
  #known = $state.raw<{ datacenter: string; outage: Outage | null }>({ datacenter: "", outage: null });
  #change = new AbortController();

  /** Null while there is a leader, or nothing else is known. */
  get outage(): Outage | null {
    return this.#known.datacenter === router.place.datacenter ? this.#known.outage : null;
  }

  /** Aborts when the leader is next lost or back. */
  get change(): AbortSignal {
    return this.#change.signal;
  }

  report(datacenter: string, outage: Outage | null): void {
    if (datacenter !== untrack(() => router.place.datacenter)) return;
    const hasChanged = !outage !== !untrack(() => this.outage);
    this.#known = { datacenter, outage };
    if (!hasChanged) return;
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
