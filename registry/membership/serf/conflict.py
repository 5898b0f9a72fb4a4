"""Name conflicts: if two nodes have one name, the pool ignores the newcomer and logs the conflict.

Source: gossip.md, section 8.7.
"""

from collections import Counter

from registry.membership.addresses import Address, format_address
from registry.membership.serf.context import SerfContext
from registry.membership.swim.wire import SwimNode

#: A client agent of Consul asks this if it sees its name at another address. It stops gossiping
#: unless most answers have its own address, so we answer, although we never ask.
QUERY = "_serf_conflict"

#: The most conflicts that are counted separately, so that forged addresses cannot fill the memory.
_CONFLICTS_MAX = 256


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
                "name conflict",
                name=existing.name,
                address=format_address(existing.address),
                other=format_address(other.address),
                count=count,
            )
