"""Reports nodes that are healthy in the catalog but missing from gossip."""

from registry.api_objects.diagnostics import AbsentNode
from registry.cli.on_call.reader import Reader
from registry.cli.responses import decode

TITLE = "Absent nodes that count as healthy"

_REASONS = {
    "restarting": "has announced a restart; it stays healthy for only {} s unless it returns",
    "no-gossip": "answers the servers, but not by gossip: open the gossip port for UDP and TCP",
    "unknown": "has not found the leader yet, and has {} s left for that",
}


def cells(absent: AbsentNode) -> list[str]:
    text = _REASONS.get(absent.reason)  # a newer agent may have more reasons
    return [absent.node, text.format(absent.seconds_left) if text else absent.reason]


def read_absences(reader: Reader) -> list[AbsentNode]:
    found = reader.part("absent nodes", "/v1/internal/ui/absent-nodes", needs_leader=True)
    return decode(found or [], list[AbsentNode])
