"""Reports the nodes, services and checks that agents cannot sync to the catalog, and why."""

from registry.api_objects.diagnostics import BlockedRecord
from registry.cli.on_call.reader import Reader
from registry.cli.responses import decode

TITLE = "Not synced to the catalog"

_NAMED_MAX = 10
_NO_REPORT = "no report: Consul, or still connecting"

_CAUSES = {
    "unknown-token": "its token is wrong, deleted or expired: {renew}",
    "denied": "its token lacks a permission, usually {needed}: grant it, or {renew}",
    "old-server": "finish the upgrade of the servers: {error}",
    "rejected": "the servers reject it, so correct its definition: {error}",
    "no-contact": "it does not reach the leader, so dead instances stay: see `registry status`",
}


def cells(record: BlockedRecord) -> list[str]:
    if record.kind == "file":
        return [record.node, f"file {record.id}", record.error]
    renew = "register it again with a valid token"
    if record.kind == "node" or not record.service:
        renew = "run `registry acl set-agent-token agent` there"
    needed = "service:write" if record.service else "node:write"
    template = _CAUSES.get(record.cause, "{error}")  # a newer agent may have more causes
    text = template.format(renew=renew, needed=needed, error=record.error)
    return [record.node, f"{record.kind} {record.id}", text]


def read_blocked(reader: Reader, service: str = "") -> list[BlockedRecord]:
    """Return the records that agents cannot sync, of one service or of all.

    Agents that could not be checked are noted in the reader.
    """
    path = "/v1/internal/ui/blocked-records"
    parameters = {"service": service or None}
    found = reader.part("records that are not synced", path, parameters, needs_leader=True)
    records = decode(found or [], list[BlockedRecord])
    if names := sorted(f"agent {each.node}" for each in records if each.cause == "unchecked"):
        more = ["further agents"] if names[_NAMED_MAX:] else []
        reader.unchecked[_NO_REPORT] = names[:_NAMED_MAX] + more
    records = [each for each in records if each.cause != "unchecked"]
    return sorted(records, key=lambda each: (each.kind == "node", each.node, each.id))


def read_unknown_files(reader: Reader) -> list[str]:
    """Describe the first few faulty files of which no service is known for certain."""
    files = [each for each in read_blocked(reader) if each.kind == "file" and not each.service]
    return [f"{each.id} on {each.node}" for each in files[:_NAMED_MAX]]
