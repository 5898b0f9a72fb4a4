"""Reports the nodes, services and checks that agents cannot sync to the catalog, and why."""

from __future__ import annotations

import msgspec

from registry.cli.on_call.reading import Reader
from registry.values.health.capacity import Fact

TITLE = "Not synced to the catalog"

_NAMED_MAX = 10
_NO_REPORT = "no report: Consul, or still connecting"

_CAUSES = {
    "unknown-token": "its token was deleted or has expired: {renew}",
    "denied": "its token lacks a permission, usually {needed}: grant it, or {renew}",
    "old-server": "finish the upgrade of the servers: {error}",
    "rejected": "the servers reject it, so correct its definition: {error}",
    "no-contact": "it does not reach the leader, so dead instances stay: see `registry status`",
}


class Blocked(Fact, frozen=True):
    """A registration that an agent cannot sync to the catalog.

    `kind` is "agent", "node", "service", "check" or "file". `service` names the affected service.
    """

    node: str
    kind: str
    id: str = msgspec.field(name="ID")
    service: str
    cause: str
    error: str

    def cells(self) -> list[str]:
        if self.kind == "file":
            return [self.node, f"file {self.id}", self.error]
        renew = "register it again with a valid token"
        if self.kind == "node" or not self.service:
            renew = "run `registry acl set-agent-token agent` there"
        needed = "service:write" if self.service else "node:write"
        text = _CAUSES[self.cause].format(renew=renew, needed=needed, error=self.error)
        return [self.node, f"{self.kind} {self.id}", text]


def read_blocked(reader: Reader, service: str = "") -> list[Blocked]:
    """Return the records that agents cannot sync, of one service or of all.

    Agents that could not be checked are noted in the reader.
    """
    path, parameters = "/v1/internal/ui/blocked-records", {"service": service or None}
    found = reader.part("records that are not synced", path, parameters, needs_leader=True)
    records = msgspec.convert(found or [], list[Blocked])
    if names := sorted(f"agent {each.node}" for each in records if each.cause == "unchecked"):
        more = ["further agents"] if names[_NAMED_MAX:] else []
        reader.unchecked[_NO_REPORT] = names[:_NAMED_MAX] + more
    records = [each for each in records if each.cause != "unchecked"]
    return sorted(records, key=lambda each: (each.kind == "node", each.node, each.id))


def read_unknown_files(reader: Reader) -> list[str]:
    """Describe the first few faulty files of which no service is known for certain."""
    files = [each for each in read_blocked(reader) if each.kind == "file" and not each.service]
    return [f"{each.id} on {each.node}" for each in files[:_NAMED_MAX]]
