"""Reads the JSON files in which a Consul client (1.4 and later) keeps its registrations.

The files have nearly the same members as the API's request bodies, so the API's readers parse them.
Later versions only add members. An unusable file raises `ValueError` or `ConfigError`.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Literal

import msgspec
from msgspec.structs import replace

from registry.agent.local.definition_records import complete_service, critical_placeholder
from registry.agent.local.maintenance import MAINTENANCE, maintenance_check
from registry.agent.local.persistence import StoredCheck, StoredService
from registry.agent.records import UNUSABLE
from registry.config.definition_reader import check_kind, service_kind
from registry.config.definition_rules import validate_check, validate_service
from registry.config.dialects import DEFINITION_BODY
from registry.errors import ConfigError
from registry.hooks import CheckType
from registry.values.catalog import is_maintenance_id
from registry.values.definitions import CheckDefinition
from registry.values.fields.absent_features import is_absent, is_empty
from registry.values.fields.decoder import Kind, ListKind, ObjectKind

#: Consul's folders. It had managed proxies until 1.5.
SERVICES, CHECKS, STATES, PROXIES = "services", "checks", "checks/state", "proxies"

#: Called with the name of each non-empty JSON field that the registry does not know.
Dropped = Callable[[str], None]

#: JSON fields that the catalog sets, or that duplicate another field.
_DERIVED = ("CreateIndex", "ModifyIndex", "ProxyDestination", "LocallyRegisteredAsSidecar")


class _ServiceFile(msgspec.Struct, rename="pascal"):
    service: dict[str, Any]
    token: str = ""


class _Check(msgspec.Struct, rename="pascal"):
    id: str = msgspec.field(name="CheckID")
    name: str = ""
    notes: str = ""
    service_id: str = msgspec.field(name="ServiceID", default="")
    namespace: str = ""
    partition: str = ""


class _CheckFile(msgspec.Struct, rename="pascal"):
    check: _Check
    chk_type: dict[str, Any] | None = None  # None: maintenance mode
    token: str = ""


class TtlState(msgspec.Struct, rename="pascal"):
    """The last report for a TTL check. `expires` is in seconds since 1970."""

    check_id: str = msgspec.field(name="CheckID")
    status: Literal["passing", "warning", "critical"]
    expires: int
    output: str = ""
    namespace: str = ""


def read_service_file(raw: bytes, types: Sequence[CheckType], dropped: Dropped) -> StoredService:
    file = msgspec.json.decode(raw, type=_ServiceFile)
    body = {"Name" if name == "Service" else name: value for name, value in file.service.items()}
    _validate_scope(body.pop("Namespace", ""), body.pop("Partition", ""))
    service = _read(service_kind("http", tuple(types)), body, dropped)
    validate_service(service)
    return StoredService(service=complete_service(replace(service, token=file.token)))


def read_check_file(raw: bytes, types: Sequence[CheckType], dropped: Dropped) -> StoredCheck:
    """Parse a check's file. An invalid or unsupported definition gives an `UNUSABLE` check."""
    file = msgspec.json.decode(raw, type=_CheckFile)
    check = file.check
    _validate_scope(check.namespace, check.partition)
    if file.chk_type is None and is_maintenance_id(check.id):
        definition = replace(maintenance_check(check.service_id, check.notes), token=file.token)
        return StoredCheck(check=definition, type=MAINTENANCE)
    body = {name: value for name, value in (file.chk_type or {}).items() if name != "CheckID"}
    body |= {"ID": check.id, "Name": check.name, "Notes": check.notes, "Status": ""}
    try:
        definition = _read(check_kind("http", tuple(types)), body, dropped)
        validate_check(definition)
    except (ValueError, ConfigError) as error:
        known = CheckDefinition(
            id=check.id, name=check.name, service_id=check.service_id, token=file.token
        )
        return StoredCheck(check=critical_placeholder(known, error), type=UNUSABLE)
    return StoredCheck(check=replace(definition, service_id=check.service_id, token=file.token))


def read_state_file(raw: bytes) -> TtlState:
    state = msgspec.json.decode(raw, type=TtlState)
    _validate_scope(state.namespace, "")
    return state


def consul_services(data_dir: str, types: Sequence[CheckType]) -> set[str]:
    """Return the ids of the services in Consul's usable files. Raises nothing."""
    found = set()
    for path in Path(data_dir, SERVICES).glob("*") if data_dir else ():
        with suppress(OSError, ValueError, ConfigError):
            found.add(read_service_file(path.read_bytes(), types, lambda _: None).service.id)
    return found


def _validate_scope(namespace: object, partition: object) -> None:
    for name, value in (("namespace", namespace), ("partition", partition)):
        if not is_absent(name, value):
            raise ValueError(f"it is in the {name} {value!r}, and only 'default' exists here")


def _read(kind: ObjectKind, body: dict[str, Any], dropped: Dropped) -> Any:
    return DEFINITION_BODY.read(kind, _known(kind, body, dropped), "")


def _known(kind: Kind, value: Any, dropped: Dropped) -> Any:
    """Return the value without unknown fields, and without the zero values that Go writes."""
    if isinstance(kind, ListKind) and isinstance(value, list):
        return [_known(kind.item, each, dropped) for each in value]
    if not isinstance(kind, ObjectKind) or not isinstance(value, dict):
        return value
    found = {}
    for name, given in value.items():
        if member := kind.members.get(name.casefold()):
            item = _known(member.kind, given, dropped)
            # Keep an explicit False, because the field's default may be true. Mesh settings (plain
            # dicts) have no defaults, so there False is dropped.
            if item or (item is False and kind.build is not dict):
                found[name] = item
        elif name not in _DERIVED and not is_empty(given):
            dropped(name)
    return found
