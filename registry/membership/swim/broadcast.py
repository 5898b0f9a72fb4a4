"""Queues of gossip. Each message is added to a limited number of outgoing packets.

The SWIM queue holds at most one message per node, because newer news replaces older. So it never
outgrows the list of nodes. The message with the fewest transmissions goes first, then the longest
that fits, then the newest. The queue is sorted in this order and searched by bisection: filling a
packet costs the same with ten or ten thousand messages.

The number of transmissions is a logarithm of the pool size. That is enough where many nodes pass
the news on. In a small pool it is not: if four nodes send each message twice, one node misses every
ninth message (the first two receivers both leave out the third, 1/3 * 1/3). So in a small pool a
message goes to every node once before it goes to any node twice, and is not dropped before that.

Source: SWIM, section 4.1; gossip.md, section 6, which has no exception for small pools.
"""

import math
from bisect import bisect_left, insort
from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import TypeAlias

from registry.membership.addresses import Address
from registry.membership.interfaces import ANYBODY, Recipient

#: The most messages in an `Outbox`. Beyond that, the message that was sent most often is dropped.
DEPTH_MAX = 4096


@dataclass(slots=True, eq=False)
class Broadcast:
    """One queued message. `is_finished` is set once it was sent often enough, or was dropped."""

    name: Hashable  # a newer message with this name replaces it
    data: bytes
    number: int
    transmits: int = 0
    is_finished: bool = False
    #: The addresses that have got this message. Tracked only in a small pool.
    sent_to: set[Address] = field(default_factory=set)

    @property
    def rank(self) -> Rank:
        return (self.transmits, -len(self.data), -self.number)

    def should_go_to(self, recipient: Recipient) -> bool:
        """Whether to send this message. In a small pool, no node gets it twice until all got it."""
        return recipient.address not in self.sent_to or self.sent_to >= recipient.hearers

    def record_sent(self, recipient: Recipient, transmits_max: int) -> None:
        self.transmits += 1
        if recipient.hearers:
            self.sent_to.add(recipient.address)
        self.is_finished = self.transmits >= transmits_max and self.sent_to >= recipient.hearers


Rank: TypeAlias = tuple[int, int, int]


def transmit_limit(mult: int, node_count: int) -> int:
    """Return how often each message is sent: enough to reach all nodes with high probability."""
    return mult * math.ceil(math.log10(node_count + 1))


class TransmitQueue:
    """A queue of messages to gossip. It drops messages over `bytes_max`, which fit no packet."""

    def __init__(self, retransmit_mult: int, bytes_max: float = math.inf) -> None:
        self._retransmit_mult = retransmit_mult
        self._bytes_max = bytes_max
        self._by_name: dict[Hashable, Broadcast] = {}
        self._by_rank: dict[Rank, Broadcast] = {}
        self._ranks: list[Rank] = []
        self._numbers = 0

    def __len__(self) -> int:
        return len(self._ranks)

    def add(self, name: Hashable, data: bytes) -> Broadcast:
        """Queue a message about the node `name`, replacing any queued message about that node."""
        self.forget(name)
        self._numbers += 1
        broadcast = Broadcast(name, data, self._numbers)
        if len(data) > self._bytes_max:
            broadcast.is_finished = True
        else:
            self._by_name[name] = broadcast
            self._insert(broadcast)
        return broadcast

    def forget(self, name: Hashable) -> None:
        """Drop the queued message about the node `name`, if there is one."""
        broadcast = self._by_name.pop(name, None)
        if broadcast is not None:
            del self._by_rank[broadcast.rank]
            del self._ranks[bisect_left(self._ranks, broadcast.rank)]
            broadcast.is_finished = True

    def take(
        self, limit: int, overhead: int, node_count: int, recipient: Recipient = ANYBODY
    ) -> list[bytes]:
        """Return messages for one packet, up to `limit` bytes in total.

        Each message counts with its length plus `overhead`.
        """
        taken: list[Broadcast] = []
        position = 0
        while position < len(self._ranks):
            rank = self._ranks[position]
            room = limit - overhead
            if -rank[1] > room:
                # Too long. Skip to the next message in the queue's order that could fit.
                position = bisect_left(self._ranks, (rank[0], -room, -self._numbers - 1), position)
                continue
            if not self._by_rank[rank].should_go_to(recipient):
                position += 1
                continue
            limit -= overhead - rank[1]
            taken.append(self._by_rank.pop(rank))
            del self._ranks[position]
        transmits_max = transmit_limit(self._retransmit_mult, node_count)
        for broadcast in taken:
            broadcast.record_sent(recipient, transmits_max)
            if broadcast.is_finished:
                del self._by_name[broadcast.name]
            else:
                self._insert(broadcast)
        return [broadcast.data for broadcast in taken]

    def _insert(self, broadcast: Broadcast) -> None:
        insort(self._ranks, broadcast.rank)
        self._by_rank[broadcast.rank] = broadcast


class Outbox(TransmitQueue):
    """A queue of Serf messages. Each kind has its own, so a flood cannot displace other kinds.

    No message replaces another, so the queue needs a limit.
    """

    def put(self, data: bytes) -> Broadcast:
        broadcast = self.add(object(), data)
        if len(self) > DEPTH_MAX:
            self.forget(self._by_rank[self._ranks[-1]].name)
        return broadcast
