"""Name conflicts: if two nodes have one name, the pool votes which of them keeps it.

A node that sees its own name at another address queries all members. Each answers with the address
that it knows for the name, and every answer with our address is a vote for us. Without a majority
this node stops, but it does not leave: a leave intent carries only the name, and would remove the
other node.

Source: gossip.md, section 8.7.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

from registry.errors import RemoteProtocolError
from registry.membership.addresses import Address, format_address
from registry.membership.serf.context import SerfContext
from registry.membership.serf.messages import ConflictResponse, decode
from registry.membership.swim.wire import SwimNode

QUERY = "_serf_conflict"

#: The most conflicts that are counted separately, so that forged addresses cannot fill the memory.
_CONFLICTS_MAX = 256


@dataclass(slots=True)
class Vote:
    """A vote on who keeps a name. An answer with our `address` and `port` is a vote for us."""

    address: bytes
    port: int
    answers: int = 0
    matching: int = 0

    def count(self, payload: bytes) -> None:
        """Count one answer. Unreadable answers are ignored."""
        try:
            response = decode(payload)
        except RemoteProtocolError:
            return
        if isinstance(response, ConflictResponse):
            self.answers += 1
            self.matching += (response.address, response.member.port) == (self.address, self.port)

    @property
    def is_won(self) -> bool:
        return self.matching >= self.answers // 2 + 1


class ConflictNotes:
    """Logs name conflicts, but only the 1st, 2nd, 4th, 8th … for each pair of addresses.

    Every alive message of either node causes a conflict, and that must not fill the log.
    """

    def __init__(self, context: SerfContext) -> None:
        self._context = context
        #: Counts conflicts by name and pair of addresses. Once the table is full, new conflicts are
        #: counted under the key None.
        self._counts: Counter[tuple[str, Address, Address] | None] = Counter()

    def add(self, existing: SwimNode, other: SwimNode) -> None:
        rivals: tuple[str, Address, Address] | None
        rivals = (existing.name, existing.address, other.address)
        if rivals not in self._counts and len(self._counts) >= _CONFLICTS_MAX:
            rivals = None
        self._counts[rivals] += 1
        count = self._counts[rivals]
        if count & (count - 1) == 0:
            self._context.note(
                f"name conflict: name={existing.name} address={format_address(existing.address)}"
                f" other={format_address(other.address)} count={count}"
            )
