"""Converts Consul's keys, sessions, catalog, coordinates and autopilot settings.

Consul has accepted these records, so they are stored without the validation that new records get.
For example, a session stays even if its node is missing: its holder relies on its locks.
"""

from typing import Any, Final

import msgspec

from registry.errors import TooLarge
from registry.features.from_consul.snapshot.consul_export import USUAL_VALUE_BYTES, write_records
from registry.state import kv, sessions
from registry.state.backup.consul.fields import Fields
from registry.state.backup.consul.importer import (
    ConsulRecords,
    Importer,
    RecordRefused,
    RecordSkipped,
    refuse_on,
)
from registry.state.backup.consul.stream import BadRecord
from registry.state.catalog.commands import node_refusal, set_check, set_node, store_service
from registry.state.catalog.coordinates import NodeCoordinate, UpdateCoordinates
from registry.state.catalog.records import get_check, get_node, get_node_by_id, get_service
from registry.state.operator import AutopilotSettings, SetAutopilot
from registry.values.catalog import Check, Locality, Node, Service, ServicePort, Weights
from registry.values.consul_report import add_finding
from registry.values.proxy_settings import PROXY_SETTINGS
from registry.values.session import RELEASE, Session
from registry.values.sizes.limits import KEY, LIST, NAME, validate_sizes
from registry.values.sizes.value_room import HOW_TO_RAISE
from registry.values.text.durations import parse_duration
from registry.values.text.uuids import strict_uuid_error

_DUPLICATE: Final = "another one has the same name, if case is ignored"

_KEY_FIELDS: Final = (
    b"Key",
    b"Value",
    b"Session",
    b"Flags",
    b"LockIndex",
    b"CreateIndex",
    b"ModifyIndex",
)


def _key(importer: Importer, record: Any) -> None:
    """Import a key. Most records are keys, so this avoids `Fields`, which is five times slower."""
    if type(record) is not dict:
        raise BadRecord("a key is not an object")
    key, value, session, flags, lock_index, created, modified = map(record.get, _KEY_FIELDS)
    value = value or b""
    session = session or b""
    if not (
        type(key) is type(value) is type(session) is bytes
        and type(flags) is type(lock_index) is type(created) is type(modified) is int
        and min(flags, lock_index, created, modified) >= 0
        and key
    ):
        raise BadRecord("a field of a key is missing or has the wrong type")
    created, modified = importer.indexes(created, modified)
    holder = session.decode("utf-8", "replace")
    kv.add_entry(importer.tx, key, kv.KvEntry(modified, created, flags, lock_index, holder, value))
    is_usual = len(key) <= KEY.maximum and len(value) <= USUAL_VALUE_BYTES
    if is_usual and len(record) == len(_KEY_FIELDS):
        importer.count("keys")
        return
    name = key.decode("utf-8", "replace")
    fields = Fields({field: record[field] for field in record.keys() - {*_KEY_FIELDS}})
    with importer.record("keys", name, fields):
        fields.finish()
        if len(key) > KEY.maximum:
            importer.warn("keys", name, f"cannot be written again: {KEY.error()}")
        if len(value) > USUAL_VALUE_BYTES:
            importer.warn("keys", name, f"the value has over 512 KiB; {HOW_TO_RAISE}")


def _registration(importer: Importer, record: Any) -> None:
    """Import a registration: a node, alone or with one of its services or checks."""
    fields = Fields(record)
    name = fields.take("Node", str)
    service = fields.pop("Service")
    check = fields.pop("Check")
    if fields.take("PeerName", str):
        add_finding(importer.report.skipped, "nodes, services and checks of peers", "no peering")
        return
    checks = fields.objects("Checks") + ([] if check is None else [check])
    if (service is None and not checks) or get_node(importer.tx, name) is None:
        _node(importer, name, fields)
    if service is not None:
        _service(importer, name, Fields(service))
    for each in checks:
        _check(importer, name, Fields(each))


def _node(importer: Importer, name: str, fields: Fields) -> None:
    with importer.record("nodes", name, fields):
        fields.ignore("SkipNodeUpdate", "Token")
        node = fields.build(
            Node,
            node=name,
            datacenter=fields.take("Datacenter", str) or importer.destination.datacenter,
            meta=fields.take("NodeMeta", dict[str, str] | None),
            locality=fields.take("Locality", Locality | None) or None,
        )
        refuse_on(node_refusal(name, node.id))
        refuse_on(get_node(importer.tx, name) and _DUPLICATE)
        # Two nodes must not share an id: `set_node` would rename the node that already has it.
        if node.id and get_node_by_id(importer.tx, node.id):
            importer.warn("nodes", name, "taken without the id, which another node has")
            node = msgspec.structs.replace(node, id="")
        refuse_on(set_node(importer.tx, node))
        _warn_of_sizes(importer, "nodes", name, node)


def _service(importer: Importer, node: str, fields: Fields) -> None:
    service_id = fields.take("ID", str)
    name = f"{node}/{service_id}"
    with importer.record("services", name, fields):
        fields.ignore("LocallyRegisteredAsSidecar")
        service = fields.build(
            Service,
            id=service_id,
            name=fields.take("Service", str),
            node=node,
            ports=fields.take("Ports", tuple[ServicePort, ...]) or None,
            locality=fields.take("Locality", Locality | None) or None,
            weights=fields.take("Weights", Weights | None) or Weights(),
            proxy=_mesh_settings(fields, "Proxy"),
            connect=_mesh_settings(fields, "Connect"),
        )
        if not (service.id and service.name):
            raise BadRecord("a service has no id or no name")
        refuse_on(get_service(importer.tx, node, service.id) and _DUPLICATE)
        store_service(importer.tx, importer.tx.with_indexes(service, None), None)
        _warn_of_sizes(importer, "services", name, service)
        if service.kind:
            importer.warn("services", name, "a proxy or gateway is listed, but there is no mesh")


def _mesh_settings(service: Fields, name: str) -> dict[str, Any] | None:
    settings = service.inner(name).settings(PROXY_SETTINGS[name])
    return {field: value for field, value in settings.items() if value} or None


def _check(importer: Importer, node: str, fields: Fields) -> None:
    check_id = fields.take("CheckID", str)
    name = f"{node}/{check_id}"
    with importer.record("checks", name, fields):
        fields.ignore("Node", "Interval", "Timeout")  # the agent's own settings, only for display
        check = fields.build(Check, check_id=check_id, node=node)
        refuse_on(get_check(importer.tx, node, check_id) and _DUPLICATE)
        if refused := set_check(importer.tx, check, has_node=True):
            raise RecordSkipped(refused.reason)
        _warn_of_sizes(importer, "checks", name, check)


def _warn_of_sizes(importer: Importer, kind: str, name: str, record: msgspec.Struct) -> None:
    if len(msgspec.msgpack.encode(record)) <= min(NAME.maximum, LIST.maximum):
        return  # a shortcut, ten times faster: no field of a small record can be too large
    try:
        validate_sizes(record)
    except TooLarge as error:
        importer.warn(kind, name, f"cannot be written again: {error}")


def _session(importer: Importer, record: Any) -> None:
    fields = Fields(record)
    session_id = fields.take("ID", str)
    ttl = fields.take("TTL", str)
    with importer.record("sessions", session_id, fields):
        try:
            ttl_ns = parse_duration(ttl or "0")
        except ValueError as error:
            raise RecordRefused(str(error)) from None
        behavior = fields.take("Behavior", str) or RELEASE
        session = fields.build(
            Session, id=session_id, ttl=ttl, ttl_ns=max(0, ttl_ns), behavior=behavior
        )
        refuse_on(strict_uuid_error(session_id))
        refuse_on(sessions.find_session(importer.tx, session_id) and _DUPLICATE)
        sessions.store_session(importer.tx, importer.tx.with_indexes(session, None))


def _coordinates(importer: Importer, record: Any) -> None:
    if type(record) is not list:
        raise BadRecord("the coordinates are not a list")
    for fields in map(Fields, record):
        node = fields.take("Node", str)
        with importer.record("coordinates", node, fields):
            update = fields.build(NodeCoordinate, node=node)
            if not update.coord.is_valid or get_node(importer.tx, node) is None:
                raise RecordSkipped("it is invalid, or its node is missing")
            UpdateCoordinates(updates=(update,)).apply(importer.tx)


def _autopilot(importer: Importer, record: Any) -> None:
    if record is None:  # old versions of Consul write nil if there are no settings
        return
    fields = Fields(record)
    with importer.record("autopilot settings", "", fields):
        SetAutopilot(settings=fields.build(AutopilotSettings)).apply(importer.tx)


CONSUL_RECORDS: Final = ConsulRecords(
    {
        0: _registration,
        2: _key,
        3: _session,
        6: _coordinates,
        9: _autopilot,
    },
    write=write_records,
)
