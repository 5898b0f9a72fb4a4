"""Reports nodes that are healthy in the catalog but missing from gossip."""

from __future__ import annotations

import msgspec

from registry.cli.on_call.reading import Reader
from registry.values.health.capacity import Fact

TITLE = "Absent nodes that count as healthy"

_REASONS = {
    "restarting": "has announced a restart; it stays healthy for only {} s unless it returns",
    "no-gossip": "answers the servers, but not by gossip: open the gossip port for UDP and TCP",
    "unknown": "has not found the leader yet, and has {} s left for that",
}


class Absence(Fact, frozen=True):
    node: str
    reason: str
    seconds_left: int

    def cells(self) -> list[str]:
        return [self.node, _REASONS[self.reason].format(self.seconds_left)]


def read_absences(reader: Reader) -> list[Absence]:
    found = reader.part("absent nodes", "/v1/internal/ui/absent-nodes", needs_leader=True)
    return msgspec.convert(found or [], list[Absence])
