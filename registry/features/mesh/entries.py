"""Configuration entries: service mesh settings, stored by kind and name.

The registry does not run a mesh. It stores and returns each entry by itself, and does not check
whether a mesh could use it.
"""

from typing import Any, Final, override

import msgspec

from registry.acl.permissions import Permission, Permissions
from registry.features.mesh.bodies import LENIENT_BODY
from registry.features.mesh.settings import SETTINGS
from registry.state.acl.declarations import any_token, rows_where, validate_stored
from registry.state.base import Command, Query, Refused, Transaction, max_index
from registry.state.catalog.records import fold
from registry.state.lists.query import PagedList
from registry.state.lists.sources import Records, Source
from registry.state.tables import Table
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.fields.bounds import Unsigned
from registry.values.proxy_settings import Settings, folded

_INDEX = "config-entries"

#: The kinds of configuration entries.
ENTRY_KINDS: Final = tuple(name for name in SETTINGS if name.islower())

#: Consul's error message for an entry without a name.
NAME_MISSING: Final = "serviceName is required"


class ConfigEntry(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A stored entry. `settings` is spelled as in the API, without kind, name and indexes."""

    kind: str
    name: str
    settings: dict[str, Any]
    create_index: int = 0
    modify_index: int = 0


ENTRIES: Table[ConfigEntry] = Table("config-entries", ConfigEntry, snapshot_type="ConfigEntry")


def _kind_topic(kind: str) -> Topic:
    return ("config-kind", kind)


def _entry_topic(kind: str, name: str) -> Topic:
    return ("config-entry", kind, fold(name))


def write_permission(kind: str, name: str) -> Permission:
    """Return the permission needed to write an entry.

    Gateways and proxy defaults need `mesh`, because they affect more than one service.
    """
    if kind.startswith("service-"):
        return Permission("service", name, "write")
    return Permission("mesh", "", "write")


def _validate_write(permissions: Permissions, reader: Reader, kind: str, name: str) -> None:
    permissions.validate(*(permission := write_permission(kind, name)))
    stored = ENTRIES.get(reader, kind, fold(name)) if permission.resource == "service" else None
    if stored is not None and stored.name != name:
        validate_stored(permissions, "service", stored.name, "write")


def _may_read_entry(permissions: Permissions, entry: ConfigEntry) -> bool:
    return entry.kind == "proxy-defaults" or permissions.allows("service", entry.name, "read")


def destination_services(kind: str, name: str, settings: Settings) -> set[str]:
    """Return the services to which an entry routes traffic.

    As in Consul, writing the entry needs read on these services.
    """
    targets: list[Settings] = []
    if kind == "service-router":
        routes = settings.get("Routes") or ()
        targets = [{"Service": name}, *(route.get("Destination", {}) for route in routes)]
    elif kind == "service-splitter":
        targets = settings.get("Splits") or []
    elif kind == "service-resolver":
        targets = [settings.get("Redirect", {}), *settings.get("Failover", {}).values()]
    return {target["Service"] for target in targets if "Service" in target}


class SetConfigEntry(Command[bool], tag="config-set", frozen=True, kw_only=True):
    """Create or replace an entry. Returns True, or False if `cas_index` is not its ModifyIndex.

    `cas_index` 0 requires that the entry does not exist; None does not compare.
    """

    kind: str
    name: str
    settings: dict[str, Any]
    cas_index: Unsigned | None = None

    rpc_name = "ConfigEntry.Apply"
    timer = "config_entry.apply"

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        _validate_write(permissions, reader, self.kind, self.name)
        for name in sorted(destination_services(self.kind, self.name, self.settings)):
            permissions.validate("service", name, "read")

    @override
    def apply(self, tx: Transaction) -> bool:
        existing = ENTRIES.get(tx, self.kind, fold(self.name))
        current = 0 if existing is None else existing.modify_index
        if self.cas_index is not None and self.cas_index != current:
            return False
        entry = ConfigEntry(kind=self.kind, name=self.name, settings=self.settings)
        store_entry(tx, entry, existing)
        return True


def store_entry(tx: Transaction, entry: ConfigEntry, existing: ConfigEntry | None) -> None:
    ENTRIES.put(tx, tx.with_indexes(entry, existing), entry.kind, fold(entry.name))
    _mark_changed(tx, entry.kind, entry.name)


def read_entry(body: Any) -> ConfigEntry:
    """Read an entry from a decoded request body. Raises `ValueError`."""
    if not isinstance(body, dict):
        raise ValueError("json: cannot unmarshal body into an entry")
    if "Kind" not in body and "kind" not in body:
        raise ValueError("Payload does not contain a kind/Kind key at the top level")
    kind = body.get("Kind", body.get("kind"))
    if not isinstance(kind, str):
        raise ValueError("Kind value in payload is not a string")
    if kind not in ENTRY_KINDS:
        raise ValueError(f"invalid config entry kind: {kind}")
    ignored = ("createindex", "modifyindex")
    found = LENIENT_BODY.read(
        kind, {key: body[key] for key in body if folded(key) not in ignored}, ""
    )
    del found["Kind"]
    return ConfigEntry(kind=kind, name=found.pop("Name", ""), settings=found)


def entry_schema(kind: str) -> dict[str, Any]:
    """The JSON schema of a request body with an entry of this kind."""
    schema = LENIENT_BODY.schema(kind)
    schema["properties"]["Kind"] = {"const": kind}
    return {**schema, "required": ["Kind"]}


def entry_object(entry: ConfigEntry) -> dict[str, Any]:
    return {
        "Kind": entry.kind,
        "Name": entry.name,
        **entry.settings,
        "CreateIndex": entry.create_index,
        "ModifyIndex": entry.modify_index,
    }


def new_entry(entry: ConfigEntry, cas_index: int | None) -> SetConfigEntry | Refused:
    """The command that writes an entry, or `Refused` if the entry has no name."""
    if not (name := stored_name(entry.kind, entry.name)):
        return Refused(NAME_MISSING)
    return SetConfigEntry(kind=entry.kind, name=name, settings=entry.settings, cas_index=cas_index)


def stored_name(kind: str, name: str) -> str:
    """The name under which an entry is stored. Proxy defaults always have the same name."""
    return "global" if kind == "proxy-defaults" else name


class DeleteConfigEntry(Command[bool], tag="config-delete", frozen=True, kw_only=True):
    """Remove an entry. Returns True, also if it does not exist.

    With a `cas_index` it returns False unless the entry exists and has this ModifyIndex.
    """

    kind: str
    name: str
    cas_index: Unsigned | None = None

    rpc_name = "ConfigEntry.Delete"
    timer = "config_entry.delete"
    has_size_limits = False

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        _validate_write(permissions, reader, self.kind, self.name)

    @override
    def apply(self, tx: Transaction) -> bool:
        existing = ENTRIES.get(tx, self.kind, fold(self.name))
        if existing is None or self.cas_index not in (None, existing.modify_index):
            return self.cas_index is None
        ENTRIES.delete(tx, self.kind, fold(self.name))
        _mark_changed(tx, self.kind, self.name)
        return True


def _mark_changed(tx: Transaction, kind: str, name: str) -> None:
    tx.mark_changed(_INDEX, _entry_topic(kind, name), _kind_topic(kind))


class GetConfigEntry(Query[ConfigEntry | None], tag="config-get", frozen=True, kw_only=True):
    """The entry of this kind and name: `ConfigEntry | None`."""

    kind: str
    name: str

    uses_subject_index = True

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        """Whether to report an empty answer as filtered by ACLs.

        Lookups ignore case and ACL rules do not, so a token may ask for `web` and be denied `Web`.
        """
        return is_empty and permissions.hides_some("service")

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        if self.kind != "proxy-defaults":
            permissions.validate("service", self.name, "read")

    @override
    def visible(self, permissions: Permissions, value: ConfigEntry) -> ConfigEntry | None:
        return value if _may_read_entry(permissions, value) else None

    @override
    def run(self, reader: Reader) -> tuple[int, ConfigEntry | None]:
        return max_index(reader, _INDEX), ENTRIES.get(reader, self.kind, fold(self.name))

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (_entry_topic(self.kind, self.name),)


class ListConfigEntries(PagedList[ConfigEntry], tag="config-list", frozen=True, kw_only=True):
    """All entries of a kind: `list[ConfigEntry]`, by name."""

    kind: str

    filtered_by = ("service",)
    uses_subject_index = True
    authorize = any_token
    visible = rows_where(_may_read_entry)

    @override
    def source(self) -> Source[ConfigEntry]:
        return Records.of(ENTRIES, self.kind)

    @override
    def index(self, reader: Reader) -> int:
        return max_index(reader, _INDEX)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (_kind_topic(self.kind),)
