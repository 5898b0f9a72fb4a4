"""The nodes that the SWIM layer knows, in the order in which they are probed.

Nodes are probed from the front of the list to its end, and then the list is shuffled. New nodes go
to a random place, so each node is probed within two rounds (SWIM, section 4.3). A dropped node is
taken off the list only at the end of a round: dropping many nodes costs no more than dropping one.

The nodes also form a ring, ordered by a checksum of their names. All members that know the same
nodes have the same ring, so they can divide work without any message. The names themselves would be
a bad order, because nodes with similar names may share a rack or a purpose, and fail together.

Source: gossip.md, sections 5.1, 5.5 and 5.7.
"""

import random
import zlib
from bisect import bisect_left, insort
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from registry.membership.addresses import Address
from registry.membership.swim.listing import Listing
from registry.membership.swim.suspicion import Suspicion
from registry.membership.swim.wire import Alive, NodeState, SwimNode, Versions


@dataclass(slots=True, eq=False)
class NodeEntry:
    """Our record of one node in the pool.

    Invariant: `suspicion` is set exactly while `state` is SUSPECT.
    """

    name: str
    address: Address
    meta: bytes
    versions: Versions
    incarnation: int
    state: NodeState
    changed_ms: float  # when `state` changed last
    suspicion: Suspicion | None = None
    is_dropped: bool = False
    gossiped_ms: float = 0.0  # when we last picked the node as a gossip target
    #: An alive message that the node sent from a new address. We apply it only once the node is
    #: declared dead at its old address.
    alive_elsewhere: Alive | None = None

    @property
    def is_gone(self) -> bool:
        return self.state in (NodeState.DEAD, NodeState.LEFT)

    def change(self, state: NodeState, now_ms: float) -> None:
        if state is not self.state:
            self.state = state
            self.changed_ms = now_ms

    def view(self) -> SwimNode:
        return SwimNode(
            self.name, self.address, self.meta, self.incarnation, self.state, self.versions
        )


class NodeTable:
    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._entries: dict[str, NodeEntry] = {}
        self._by_address: dict[Address, NodeEntry] = {}
        self._order: list[NodeEntry] = []
        self._position = 0
        self._ring: list[tuple[int, str]] = []
        #: The encoded nodes for push/pull. Call `listing.put` after each change of an entry.
        self.listing = Listing()

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[NodeEntry]:
        return iter(self._entries.values())

    def get(self, name: str) -> NodeEntry | None:
        return self._entries.get(name)

    def at(self, address: Address) -> NodeEntry | None:
        """Return the node that last announced this address, or None."""
        return self._by_address.get(address)

    def add(self, entry: NodeEntry) -> None:
        self._entries[entry.name] = entry
        self._by_address[entry.address] = entry
        self.listing.put(entry.view())
        insort(self._ring, _ring_key(entry.name))
        self._order.append(entry)
        other = self._rng.randrange(len(self._order))
        self._order[-1], self._order[other] = self._order[other], self._order[-1]

    def move(self, entry: NodeEntry, address: Address) -> None:
        """Change the node's address."""
        self._forget_address(entry)
        entry.address = address
        self._by_address[address] = entry

    def drop(self, entry: NodeEntry) -> None:
        del self._entries[entry.name]
        self._forget_address(entry)
        del self._ring[bisect_left(self._ring, _ring_key(entry.name))]
        self.listing.remove(entry.name)
        entry.is_dropped = True

    def _forget_address(self, entry: NodeEntry) -> None:
        if self._by_address.get(entry.address) is entry:
            del self._by_address[entry.address]

    def next_to_probe(
        self, fits: Callable[[NodeEntry], bool], on_round_end: Callable[[], None]
    ) -> NodeEntry | None:
        """Return the next node that `fits` accepts. Calls `on_round_end` after each full round."""
        for _ in range(len(self._order) + 1):
            if self._position >= len(self._order):
                on_round_end()
                self._order = list(self._entries.values())
                self._rng.shuffle(self._order)
                self._position = 0
                if not self._order:
                    return None
            entry = self._order[self._position]
            self._position += 1
            if not entry.is_dropped and fits(entry):
                return entry
        return None

    def after(self, name: str, fits: Callable[[NodeEntry], bool]) -> NodeEntry | None:
        """Return the first node after `name` in the ring that `fits` accepts."""
        start = bisect_left(self._ring, _ring_key(name)) + 1
        for place in range(start, start + len(self._ring) - 1):
            entry = self._entries[self._ring[place % len(self._ring)][1]]
            if fits(entry):
                return entry
        return None

    def is_near_predecessor(
        self, name: str, target: str, count: int, fits: Callable[[NodeEntry], bool]
    ) -> bool:
        """Whether `name` is among the `count` nodes before `target` in the ring.

        Only nodes that `fits` accepts are counted.
        """
        start = bisect_left(self._ring, _ring_key(target))
        for place in range(start - 1, start - len(self._ring), -1):
            other = self._ring[place][1]  # a negative place continues at the end of the list
            if other == name:
                return True
            count -= fits(self._entries[other])
            if count == 0:
                return False
        return False

    def choose(self, count: int, fits: Callable[[NodeEntry], bool]) -> list[NodeEntry]:
        """Return up to `count` random nodes that `fits` accepts. Sampling may miss a few."""
        chosen: list[NodeEntry] = []
        total = len(self._order)
        for _ in range(3 * total):
            entry = self._order[int(self._rng.random() * total)]
            if not entry.is_dropped and entry not in chosen and fits(entry):
                chosen.append(entry)
                if len(chosen) == count:
                    break
        return chosen


def _ring_key(name: str) -> tuple[int, str]:
    return zlib.crc32(name.encode()), name
