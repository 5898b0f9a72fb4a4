"""Logs name conflicts, for each pair of addresses the 1st, 2nd, 4th, 8th … time.

Every alive message of either node causes a conflict, and that must not fill the log.
"""

from __future__ import annotations

from collections import Counter

from registry.membership.addresses import Address, format_address
from registry.membership.serf.context import SerfContext
from registry.membership.swim.wire import SwimNode

#: Conflicts that are counted separately. Forged addresses must not fill the memory either.
_CONFLICTS_MAX = 256


class ConflictNotes:
    def __init__(self, context: SerfContext) -> None:
        self._context = context
        #: Conflicts per name and pair of addresses; None counts the rest once the table is full.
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
