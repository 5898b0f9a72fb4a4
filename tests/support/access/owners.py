"""Whose each row of the replicated state is, in the terms of rules.

A row has several owners if each of them may change it. For example, whoever may write a node can
remove it with all its services, and so end its sessions and free their locks.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from registry.state.backup.dump import STATE_STOP
from registry.state.kv import KvEntry
from registry.storage.keys import SEPARATOR, STATE
from registry.storage.store import Reader
from support.inputs.families import FAMILY_OWNERS, REMEDY

Rows = Mapping[bytes, bytes]
#: A resource and a name. For "config", the name is that of an application, or a claim.
Owner = tuple[str, str]
ANYBODY: Final = ("anybody", "")


def rows_of(reader: Reader) -> Rows:
    return dict(reader.scan(STATE, STATE_STOP))


class Row(NamedTuple):
    state: Rows  # in which it exists
    key: bytes
    before: Rows  # the state before the command

    @property
    def table(self) -> str:
        return self.key[len(STATE) :].partition(SEPARATOR)[0].decode()

    @property
    def rest(self) -> bytes:
        return self.key.partition(SEPARATOR)[2]

    @property
    def parts(self) -> list[str]:
        return self.rest.decode("latin-1").split(SEPARATOR.decode())

    @property
    def record(self) -> Any:
        return msgspec.msgpack.decode(self.state[self.key])

    def find(self, table: str, *parts: str) -> Any:
        """The record of another row in the same state; empty if there is none."""
        key = STATE + b"".join(each.lower().encode() + SEPARATOR for each in (table, *parts))
        return self._replace(key=key).record if key in self.state else {}


def _node(name: str) -> set[Owner]:
    """A service has its own node for its leases."""
    service = name.removeprefix("_leases-")
    return {("node" if service == name else "service", service)}


def _instance(row: Row, node: str, instance: str) -> set[Owner]:
    return {*_node(node), ("service", row.find("catalog.services", node, instance).get("name", ""))}


def _check(row: Row, node: str, check: str) -> set[Owner]:
    found = row.find("catalog.checks", node, check)
    owners = _instance(row, node, found.get("service_id", ""))
    return {*owners, ("service", found.get("service_name", ""))}


def _session(row: Row, session_id: str) -> set[Owner]:
    """A session also ends when one of its checks fails."""
    if not (session := row.find("sessions", session_id.replace("-", ""))):
        return set()
    node = session["node"]
    checks = session.get("node_checks") or ()
    return {("session", node), ("node", node)}.union(*(_check(row, node, it) for it in checks))


def _key(row: Row, key: bytes) -> set[Owner]:
    """The end of a session frees or deletes the keys that it had locked."""
    raw = row.before.get(STATE + b"kv" + SEPARATOR + key)
    holder = msgspec.msgpack.decode(raw, type=KvEntry).session if raw else ""
    return {("key", key.decode()), *_session(row._replace(state=row.before), holder)}


def _query(row: Row, query_id: str) -> set[Owner]:
    """As in Consul, only its id protects a query without a name."""
    query = row.find("queries", query_id)
    owner = ("query", query["name"]) if query.get("name") else ANYBODY
    return {owner, *_session(row, query.get("session", ""))}


def _target(row: Row, service: str, node: str) -> set[Owner]:
    return {("service", service)} if service else _node(node)


def _application(row: Row) -> set[Owner]:
    return {("config", row.parts[0])}


def _trial(trial: Any) -> set[Owner]:
    instance = trial["instance"]
    return {("config", instance["app"]), ("service", instance["service"]), *_node(instance["node"])}


def _rollout(row: Row) -> set[Owner]:
    """The instances that try a release give evidence about it."""
    app = row.parts[0]
    places = row.find("config-rollout-activity", app).get("places", ())
    trials = filter(None, (row.find("config-trials", *place, app) for place in places))
    return {("config", app)}.union(*map(_trial, trials))


def _entry(row: Row) -> set[Owner]:
    return {("service", row.parts[1]) if row.parts[0] == "service-defaults" else ("mesh", "")}


def _repository(row: Row) -> set[Owner]:
    """Its name is free once other repositories have taken all its claims over."""
    holders = {each: row.find("config-claims", each) for each in row.record["claims"]}
    held = (each for each, it in holders.items() if it.get("repository") == row.parts[0])
    return {("config", each) for each in held} or {ANYBODY}


def _of_family(row: Row) -> set[Owner]:
    owner = FAMILY_OWNERS[row.table]
    return {(owner[0], owner[1].format(*row.parts))} if owner else set()


#: By table. One owner is enough.
OWNERS: Final[dict[str, Callable[[Row], set[Owner]]]] = {
    "catalog.nodes": lambda row: _node(row.parts[0]),
    "catalog.node-ids": lambda row: _node(row.record["node"]),
    "catalog.node-checks": lambda row: _node(row.parts[0]),
    "catalog.services": lambda row: _instance(row, *row.parts[:2]),
    "catalog.instances": lambda row: _instance(row, *row.parts[1:3]),
    "catalog.connect": lambda row: _instance(row, *row.parts[1:3]),
    "catalog.checks": lambda row: _check(row, *row.parts[:2]),
    "catalog.check-history": lambda row: _check(row, *row.parts[:2]),
    "catalog.definitions": lambda row: _check(row, *row.parts[:2]),
    "catalog.checks-service": lambda row: _check(row, *row.parts[1:3]),
    "catalog.checks-state": lambda row: _check(row, *row.parts[1:3]),
    "catalog.instance-checks": lambda row: _check(row, row.parts[1], row.parts[3]),
    "coordinates": lambda row: _node(row.parts[0]),
    "leases": lambda row: {("service", row.parts[0])},
    "drains": lambda row: _target(row, *row.parts[:2]),
    "drains.expiries": lambda row: _target(row, *row.parts[1:3]),
    "weights": lambda row: _target(row, *row.parts[:2]),
    "sessions": lambda row: _session(row, row.parts[0]),
    "session-renewals": lambda row: _session(row, row.parts[0]),
    "session-nodes": lambda row: _session(row, row.parts[1]),
    "session-checks": lambda row: _session(row, row.parts[2]),
    "kv": lambda row: _key(row, row.rest),
    "kv-tombstones": lambda row: _key(row, row.rest),
    "kv-delays": lambda row: _key(row, row.rest),
    "kv-delayed": lambda row: _key(row, row.rest),
    "kv-locks": lambda row: _key(row, row.parts[1].encode()),
    "kv-trees": lambda row: _key(row, row.rest),
    "versions-heads": lambda row: _key(row, row.rest),
    "versions-live": lambda row: _key(row, row.rest),
    "versions": lambda row: _key(row, row.parts[0].encode()),
    "versions-values": lambda row: _key(row, row.parts[0].encode()),
    "queries": lambda row: _query(row, row.parts[0]),
    "query-names": lambda row: _query(row, row.record["id"]),
    "query-templates": lambda row: _query(row, row.record["id"]),
    "query-sessions": lambda row: _query(row, row.record["id"]),
    "config-entries": _entry,
    **dict.fromkeys(FAMILY_OWNERS, _of_family),
    "config-claims": _application,
    "config-current": _application,
    "config-rollout-activity": _rollout,
    "config-rollout-results": _application,
    "config-rollouts": _rollout,
    "config-trials": lambda row: _trial(row.record),
    "config-reports": lambda row: _instance(row, *row.parts[1:3]),
    "config-reporters": lambda row: _instance(row, *row.parts[:2]),
    "config-releases": lambda row: {
        ("config", name) for each in ("applications", "claims") for name in row.record.get(each, ())
    },
    "config-repositories": _repository,
    "config-commits": lambda _: {("key", "_commits/")},
}

#: The tables that all writers share: indexes, counts, queues, and the record of what has happened.
SHARED: Final = frozenset(
    (
        *("applied", "index", "lease-changes", "kv-expiry", "versions-queue", "versions-status"),
        "kv-timers",
        *("availability", "availability.healthy", "availability.removals"),
        *("timeline", "timeline-folds", "timeline-lanes", "timeline-rates", "times", "times-last"),
        *("config-objects", "config-uses", "config-exemption"),
    )
)


def foreign_changes(old: Rows, new: Rows, may_write: Callable[[Owner], bool]) -> Iterator[str]:
    """Describe each changed row of which the writer is no owner, before or after the change."""
    for key in sorted({key for key, _ in old.items() ^ new.items()}):
        rows = [Row(state, key, old) for state in (old, new) if key in state]
        table = rows[0].table
        if table in SHARED or _has_only_new_index(rows):
            continue
        if table not in OWNERS:
            yield f"the table {table} has no owners: {REMEDY}"
            continue
        for owners in map(OWNERS[table], rows):
            if not (ANYBODY in owners or any(map(may_write, owners))):
                yield f"{table} {rows[0].parts} belongs to {sorted(owners)}"


def _has_only_new_index(rows: list[Row]) -> bool:
    """The index of a repository also rises when one of its applications becomes known."""
    if len(rows) < 2 or rows[0].table != "config-repositories":
        return False
    old, new = (each.record | {"modify_index": 0} for each in rows)
    return bool(old == new)
