"""The leases that have run out, and that the leader keeps because it doubts so many failures."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from registry.cli.on_call import screen
from registry.cli.on_call.reading import Reader
from registry.values.capacity import Fact
from registry.values.catalog import fold
from registry.values.leases import lease_node

TITLE = "Overdue leases that still count"


class Doubt(Fact, frozen=True):
    service: str
    overdue: int
    seconds_left: int

    def cells(self) -> list[str]:
        text = f"many ran out together, so they stay up to {self.seconds_left} s more"
        hint = "check that they run and reach an agent"
        return [self.service, screen.counted(self.overdue, "instance"), f"{text}: {hint}"]


def read_doubts(reader: Reader) -> list[Doubt]:
    found = reader.part("leases", "/v1/lease/doubts", needs_leader=True)
    return msgspec.convert(found or [], list[Doubt])


def doubts_of(reader: Reader, service: str, entries: Sequence[Any]) -> list[Doubt]:
    """`entries` are the service's instances in the health API."""
    if all(each["Node"]["Node"] != lease_node(service) for each in entries):
        return []
    return [each for each in read_doubts(reader) if fold(each.service) == fold(service)]
