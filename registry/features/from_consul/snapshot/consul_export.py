"""Writes the keys, sessions, catalog, coordinates and autopilot settings for Consul.

Records keep their indexes. Each table gets the index of the snapshot, which is at least as high as
any index that a client has seen. So the blocking query of a client that has missed a change returns
at once.
"""

import re
from typing import Any, Final

from msgspec.structs import replace

from registry.runtime.wall_clock import now_ms
from registry.state import kv, locks
from registry.state.backup.consul.exporter import Exporter
from registry.state.base import Transaction
from registry.state.catalog.coordinates import COORDINATES
from registry.state.catalog.credentials import with_credentials
from registry.state.catalog.records import CHECKS, NODES, SERVICES
from registry.state.operator import AUTOPILOT
from registry.state.sessions import SESSIONS
from registry.state.tables import rows_under
from registry.values.catalog import (
    META_PAIRS_MAX,
    NO_DEFINITION,
    PASSING,
    SERF_CHECK_ID,
    Check,
    Service,
    fold,
    metadata_error,
)
from registry.values.proxy_settings import PROXY_SETTINGS
from registry.values.text.quote import quote

_REGISTER = 0
_KEY = 2
_SESSION = 3
_TOMBSTONE = 5
_COORDINATES = 6
_AUTOPILOT = 9
_METADATA = 31

#: The default of `limits.kv_max_value_size`, here as in Consul.
USUAL_VALUE_BYTES: Final = 512 << 10

#: Matches key names that Consul's HTTP server redirects or rejects in a URL.
_ODD_KEY: Final = re.compile(r"^[/ ]| $|//|(^|/)\.\.?(/|$)|\ufffd")

_CATALOG_INDEXES: Final = (
    *("nodes", "services", "checks", "service_last_extinction", "node_last_extinction"),
)


def write_records(exporter: Exporter) -> None:
    _catalog(exporter)
    _keys(exporter)
    for session in exporter.scan(SESSIONS):
        with exporter.record("sessions", session.id):
            exporter.write(_SESSION, exporter.fields(session, "ttl_ns"))
    for coordinate in exporter.scan(COORDINATES):
        with exporter.record("coordinates", coordinate.node):
            exporter.write(_COORDINATES, [exporter.fields(coordinate)])
    _autopilot(exporter)
    for table in "kvs", "sessions", "coordinates":
        exporter.write_index(table)
    if not exporter.is_before(1, 9):  # Consul's leader writes the other system metadata itself
        exporter.write(_METADATA, {"Key": "intention-format", "Value": "config-entry"})


def _keys(exporter: Exporter) -> None:
    reader = exporter.reader
    for key, raw in exporter.throttle.through(rows_under(reader, kv.ENTRIES), items_per_look=4):
        entry: kv.KvEntry | None = kv.decode_entry(raw)
        # If the session has ended, release its lock now, because Consul never would.
        if entry and entry.session:
            entry = kv.entry_to_change(Transaction(reader, exporter.index, 0), key)
        if entry:
            _key(exporter, key, entry)
    for key in exporter.throttle.through(locks.delayed_keys(reader, now_ms())):
        exporter.skip("lock delays", key.decode(errors="replace"), "the key can be locked at once")


def _key(exporter: Exporter, key: bytes, entry: kv.KvEntry) -> None:
    name = key.decode(errors="replace")
    record = {
        "Key": key,
        "Value": entry.value or None,
        "Session": entry.session,
        "Flags": entry.flags,
        "LockIndex": entry.lock_index,
        "CreateIndex": entry.create_index,
        "ModifyIndex": entry.modify_index,
    }
    with exporter.record("keys", name):
        exporter.write(_KEY, record)
        # Consul gives a listing the highest index among its keys and tombstones. A tombstone for
        # each key thus raises every listing to the snapshot's index.
        exporter.write(_TOMBSTONE, {"Key": key, "ModifyIndex": exporter.index})
        if _ODD_KEY.search(name) or not name.isprintable():
            exporter.warn("Consul lists them, but may not take their names in a URL")
        if len(entry.value) > USUAL_VALUE_BYTES:
            exporter.warn("over 512 KiB: to write them again, raise limits.kv_max_value_size")


def _catalog(exporter: Exporter) -> None:
    indexes = set(_CATALOG_INDEXES)
    for node in exporter.scan(NODES):
        with exporter.record("nodes", node.node):
            request = exporter.fields(node, "meta") | {"NodeMeta": node.meta}
            exporter.write(_REGISTER, request)
        indexes.add(f"node.{node.node}")
        for service in exporter.scan(SERVICES, fold(node.node)):
            with exporter.record("services", f"{node.node}/{service.id}"):
                exporter.write(_REGISTER, request | {"Service": _service(exporter, service)})
            indexes |= {f"service.{service.name}", f"service_kind.{service.kind or 'typical'}"}
        for check in exporter.scan(CHECKS, fold(node.node)):
            is_alive = (check.check_id, check.status) == (SERF_CHECK_ID, PASSING)
            if is_alive and exporter.target.omits_serf_health:
                continue
            with exporter.record("checks", f"{node.node}/{check.check_id}"):
                # Use the name from the node record, since the check may spell it in another case.
                fields = _check(exporter, check) | {"Node": node.node}
                exporter.write(_REGISTER, request | {"Check": fields})
    for name in exporter.throttle.through(sorted(indexes)):
        exporter.write_index(name)
        exporter.write_index(f"peer.~:{name}")  # the index's name in versions with peering


def _service(exporter: Exporter, service: Service) -> dict[str, Any]:
    fields = exporter.fields(service, "name", "node", "meta", "proxy", "connect", "adjusted")
    for name, given in ("Proxy", service.proxy), ("Connect", service.connect):
        if given:
            fields[name] = exporter.settings(name, PROXY_SETTINGS[name], given)
    return fields | {"Service": service.name, "Meta": service.meta and _meta(exporter, service)}


def _meta(exporter: Exporter, service: Service) -> dict[str, str]:
    """Return the metadata that Consul accepts. It validates metadata in a restore too."""
    kept: dict[str, str] = {}
    for key, value in (service.meta or {}).items():
        is_federation = (service.kind, key) == ("mesh-gateway", "consul-wan-federation")
        is_allowed = is_federation and not exporter.is_before(1, 8)
        error = metadata_error({key: value}, allow_reserved=is_allowed, allow_dots=False)
        if error or len(kept) == META_PAIRS_MAX:
            exporter.lose(f"written without the metadata {quote(key)}, which Consul rejects")
        else:
            kept[key] = value
    return kept


def _check(exporter: Exporter, check: Check) -> dict[str, Any]:
    fields = exporter.fields(check, "definition", "shows_credentials")
    if check.definition == NO_DEFINITION:
        return fields
    full = with_credentials(exporter.reader, check).definition
    if full != check.definition:
        exporter.warn("Consul shows the credentials in their definitions to every reader")
    full = replace(full, output_max_size=max(0, full.output_max_size))
    return fields | {"Definition": exporter.fields(full)}


def _autopilot(exporter: Exporter) -> None:
    for record in exporter.scan(AUTOPILOT):
        settings = replace(record.settings, min_quorum=max(0, record.settings.min_quorum))
        with exporter.record("autopilot settings", ""):
            indexes = exporter.fields(record, "settings")
            exporter.write(_AUTOPILOT, exporter.fields(settings) | indexes)
