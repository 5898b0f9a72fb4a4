"""Configuration entries: service mesh settings, stored by kind and name.

The registry does not run a mesh. It stores and returns the entries, checks that they are
consistent, and uses them to find the gateways of a service.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any, Final

import msgspec

from registry.acl.permissions import ALL_PERMISSIONS, Permission, Permissions
from registry.features.mesh.bodies import LENIENT_BODY, redacted_settings
from registry.features.mesh.discovery_chain import (
    ChainError,
    destination_services,
    object_list_field,
    validate_chain,
    validate_listeners,
)
from registry.features.mesh.entry_rules import config_entry_error
from registry.features.mesh.settings import SETTINGS
from registry.state.acl.declarations import (
    any_token,
    needs,
    rows_where,
    validate_stored,
)
from registry.state.base import (
    Command,
    DiscoveryQuery,
    Kept,
    Query,
    Refused,
    Transaction,
    max_index,
)
from registry.state.catalog.health import ServiceHealth
from registry.state.catalog.permissions import (
    may_read_instance,
)
from registry.state.catalog.records import fold, service_topic
from registry.state.tables import Table
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.bounds import Unsigned
from registry.values.catalog import InstanceHealth
from registry.values.proxy_settings import Settings, folded
from registry.values.quote import quote

_INDEX = "config-entries"

#: The kinds of configuration entries.
ENTRY_KINDS: Final = tuple(name for name in SETTINGS if name.islower())

_HIDDEN_CONFLICT = "the entries would contradict each other; the details need read on all services"

#: Errors of entries that contradict each other.
CONFLICTS = (
    _HIDDEN_CONFLICT,
    "serviceName is required",
    "discovery chain … uses …",
    "detected circular …",
    "service … …",
    "cannot create a … config entry with name …, a … config entry with that name already exists",
)

#: First words of validation errors.
VALIDATION_ERRORS = (
    "Name is required",
    "Route[…] …",
    "no splits configured",
    "split destination occurs more than once: …",
    "the sum of all split weights must be 100, not …",
    "Subset … is invalid: …",
    "DefaultSubset … is not a valid subset",
    "Redirect…",
    "Bad Failover[…]…",
    "Bad ConnectTimeout '…', must be >= 0",
    "port … declared on two listeners",
    "protocol must be …",
    "No service declared for listener with port …",
    "… (listener on port …)",
    "Host … …",
    "Service … …",
    *CONFLICTS,
)


class ConfigEntry(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """`settings` is the entry in the API's spelling, without its kind, name and indexes."""

    kind: str
    name: str
    settings: dict[str, Any]
    create_index: int = 0
    modify_index: int = 0


ENTRIES: Table[ConfigEntry] = Table("config-entries", ConfigEntry, snapshot_type="ConfigEntry")


def _kind_topic(kind: str) -> Topic:
    return ("config-kind", kind)


def _gateway_topics(gateway: str) -> tuple[Topic, ...]:
    return tuple(entry_topic(kind, gateway) for kind in _OTHER_GATEWAY)


def entry_topic(kind: str, name: str) -> Topic:
    return ("config-entry", kind, fold(name))


def write_permission(kind: str, name: str) -> Permission:
    """The permission to write an entry. Gateways and proxy defaults concern more than one
    service."""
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


def _may_be_hidden(self: Query, permissions: Permissions, *, is_empty: bool) -> bool:
    """Lookups ignore case and rules do not, so any empty answer may stand for a hidden name."""
    return is_empty and permissions.hides_some("service")


def _without_other_services(self: Command, permissions: Permissions, value: Any) -> Any:
    """Hide the text of a contradiction: it may name any service of a discovery chain."""
    if isinstance(value, Refused) and not permissions.allows_all("service", "read"):
        return Refused(_HIDDEN_CONFLICT)
    return value


class SetConfigEntry(Command, tag="config-set", frozen=True, kw_only=True):
    """Create or replace an entry. Returns True, or False if `cas_index` is not its ModifyIndex.

    `cas_index` 0 requires that the entry does not exist; None does not compare. The command is
    `Refused` if the entry contradicts others.
    """

    kind: str
    name: str
    settings: dict[str, Any]
    cas_index: Unsigned | None = None

    rpc_name, timer = "ConfigEntry.Apply", "config_entry.apply"
    visible = _without_other_services

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        _validate_write(permissions, reader, self.kind, self.name)
        for name in sorted(destination_services(self.kind, self.name, self.settings)):
            permissions.validate("service", name, "read")

    def apply(self, tx: Transaction) -> bool | Refused:
        existing = ENTRIES.get(tx, self.kind, fold(self.name))
        current = 0 if existing is None else existing.modify_index
        if self.cas_index is not None and self.cas_index != current:
            return False
        if error := _consistency_error(tx, self.kind, self.name, self.settings):
            return Refused(error)
        entry = ConfigEntry(kind=self.kind, name=self.name, settings=self.settings)
        store_entry(tx, entry, existing)
        return True


def store_entry(tx: Transaction, entry: ConfigEntry, existing: ConfigEntry | None) -> None:
    """Write an entry, without comparing it with the others."""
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
        **redacted_settings(entry.kind, entry.settings),
        "CreateIndex": entry.create_index,
        "ModifyIndex": entry.modify_index,
    }


def new_entry(entry: ConfigEntry, cas_index: int | None) -> SetConfigEntry | Refused:
    """The command that writes an entry, or `Refused` if the entry breaks a rule of its kind."""
    if error := config_entry_error(entry.kind, entry.name, entry.settings):
        return Refused(error)
    name = stored_name(entry.kind, entry.name)
    return SetConfigEntry(kind=entry.kind, name=name, settings=entry.settings, cas_index=cas_index)


def stored_name(kind: str, name: str) -> str:
    """The name under which an entry is stored. Proxy defaults always have the same name."""
    return "global" if kind == "proxy-defaults" else name


class DeleteConfigEntry(Command, tag="config-delete", frozen=True, kw_only=True):
    """Remove an entry. Returns True, also if it does not exist.

    The command is `Refused` if the other entries contradict each other without it.
    With a `cas_index` it returns False unless the entry exists and has this ModifyIndex.
    """

    kind: str
    name: str
    cas_index: Unsigned | None = None

    rpc_name, timer = "ConfigEntry.Delete", "config_entry.delete"
    has_size_limits = False
    visible = _without_other_services

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        _validate_write(permissions, reader, self.kind, self.name)

    def apply(self, tx: Transaction) -> bool | Refused:
        existing = ENTRIES.get(tx, self.kind, fold(self.name))
        if existing is None or self.cas_index not in (None, existing.modify_index):
            return self.cas_index is None
        if error := _consistency_error(tx, self.kind, self.name, None):
            return Refused(error)
        ENTRIES.delete(tx, self.kind, fold(self.name))
        _mark_changed(tx, self.kind, self.name)
        return True


_CHAIN_KINDS = ("service-router", "service-splitter", "service-resolver")
_OTHER_GATEWAY = {
    "terminating-gateway": "ingress-gateway",
    "ingress-gateway": "terminating-gateway",
}


def _consistency_error(
    reader: Reader, kind: str, name: str, settings: Settings | None
) -> str | None:
    """The first contradiction between the entries if this one had these settings, or None.

    `settings` None means that the entry is deleted.
    """

    @cache  # the chains of many services use the same entries
    def lookup(wanted_kind: str, wanted_name: str) -> Settings | None:
        if (wanted_kind, fold(wanted_name)) == (kind, fold(name)):
            return settings
        found = ENTRIES.get(reader, wanted_kind, fold(wanted_name))
        return None if found is None else found.settings

    if (other := _OTHER_GATEWAY.get(kind)) and lookup(other, name) is not None:
        return (
            f"cannot create a {quote(kind)} config entry with name {quote(name)}, "
            f"a {quote(other)} config entry with that name already exists"
        )
    try:
        if kind == "ingress-gateway":
            validate_listeners(lookup, settings or {})
        for service in _affected_services(reader, kind, name):
            validate_chain(lookup, service)
    except ChainError as error:
        return str(error)
    return None


def _affected_services(reader: Reader, kind: str, name: str) -> list[str]:
    """The services whose discovery chains may use an entry: its own, and services that lead to it.

    For `proxy-defaults` these are all services that have a chain.
    """
    is_global = kind == "proxy-defaults"
    others = {
        entry.name
        for each in _CHAIN_KINDS
        for entry in ENTRIES.scan(reader, each)
        if is_global
        or fold(name) in map(fold, destination_services(each, entry.name, entry.settings))
    }
    return sorted(others) if is_global else [name, *sorted(others - {name})]


def _mark_changed(tx: Transaction, kind: str, name: str) -> None:
    tx.mark_changed(_INDEX, entry_topic(kind, name), _kind_topic(kind))


class GetConfigEntry(Query, tag="config-get", frozen=True, kw_only=True):
    """The entry of this kind and name: `ConfigEntry | None`."""

    kind: str
    name: str

    uses_subject_index = True
    asks_for_hidden = _may_be_hidden

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        if self.kind != "proxy-defaults":
            permissions.validate("service", self.name, "read")

    def visible(self, permissions: Permissions, value: ConfigEntry) -> ConfigEntry | None:
        return value if _may_read_entry(permissions, value) else None

    def run(self, reader: Reader) -> tuple[int, ConfigEntry | None]:
        return max_index(reader, _INDEX), ENTRIES.get(reader, self.kind, fold(self.name))

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (entry_topic(self.kind, self.name),)


class ListConfigEntries(Query, tag="config-list", frozen=True, kw_only=True):
    """All entries of a kind: `list[ConfigEntry]`, by name."""

    kind: str

    filtered_by = ("service",)
    uses_subject_index = True
    authorize = any_token
    visible = rows_where(_may_read_entry)

    def run(self, reader: Reader) -> tuple[int, list[ConfigEntry]]:
        return max_index(reader, _INDEX), list(ENTRIES.scan(reader, self.kind))

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (_kind_topic(self.kind),)


class GatewayService(msgspec.Struct, frozen=True, kw_only=True):
    """A service behind a gateway, with the settings of the gateway's entry for it."""

    gateway: str
    service: str
    gateway_kind: str
    port: int = 0
    protocol: str = ""
    hosts: tuple[str, ...] = ()
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""
    sni: str = ""


class GatewayServices(Query, tag="config-gateway-services", frozen=True, kw_only=True):
    """The services behind a gateway: `list[GatewayService]`, in the order of its entry."""

    gateway: str

    uses_subject_index = True
    authorize = needs("service", "read", "gateway")
    asks_for_hidden = _may_be_hidden
    visible = rows_where(
        lambda permissions, row: all(
            permissions.allows("service", name, "read") for name in (row.gateway, row.service)
        )
    )

    def run(self, reader: Reader) -> tuple[int, list[GatewayService]]:
        return max_index(reader, _INDEX), list(services_of_gateway(reader, self.gateway))

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return _gateway_topics(self.gateway)


def ingress_gateways_of(reader: Reader, service: str, permissions: Permissions) -> list[str]:
    """The names of the ingress gateways that lead to a service, if its stored name is readable."""
    return [
        entry.name
        for entry in ENTRIES.scan(reader, "ingress-gateway")
        if any(
            fold(each.service) == fold(service)
            and permissions.allows("service", each.service, "read")
            for each in _services_behind(entry)
        )
    ]


def services_of_gateway(reader: Reader, gateway: str) -> Iterator[GatewayService]:
    for kind in _OTHER_GATEWAY:
        if (entry := ENTRIES.get(reader, kind, fold(gateway))) is not None:
            yield from _services_behind(entry)


def _services_behind(entry: ConfigEntry) -> Iterator[GatewayService]:
    """The services in the listeners of an ingress gateway. A terminating one has no listeners."""
    is_ingress = entry.kind == "ingress-gateway"
    listeners = object_list_field(entry.settings, "Listeners") if is_ingress else [entry.settings]
    for listener in listeners:
        port = listener.get("Port", 0)
        for service in object_list_field(listener, "Services"):
            hosts = service.get("Hosts")
            yield GatewayService(
                gateway=entry.name,
                service=str(service.get("Name", "")),
                gateway_kind=entry.kind,
                port=port if isinstance(port, int) else 0,
                protocol=str(listener.get("Protocol", "")),
                hosts=tuple(map(str, hosts)) if isinstance(hosts, list) else (),
                ca_file=str(service.get("CAFile", "")),
                cert_file=str(service.get("CertFile", "")),
                key_file=str(service.get("KeyFile", "")),
                sni=str(service.get("SNI", "")),
            )


class IngressHealth(DiscoveryQuery, tag="health-ingress", frozen=True, kw_only=True):
    """The instances of the ingress gateways that lead to a service: `list[InstanceHealth]`."""

    service: str
    passing_only: bool = False
    node_meta: dict[str, str] = msgspec.field(default_factory=dict)

    kept = Kept(is_untracked=lambda query: True, is_stored=True)
    uses_subject_index = True
    authorize = any_token
    asks_for_hidden = _may_be_hidden

    def visible(
        self, permissions: Permissions, value: list[InstanceHealth]
    ) -> list[InstanceHealth]:
        if not permissions.allows("service", self.service, "read"):
            return []
        return [each for each in value if may_read_instance(permissions, each)]

    def run(self, reader: Reader) -> tuple[int, list[InstanceHealth]]:
        return _health_by_entries(reader, self._gateways(reader))

    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, list[InstanceHealth]]:
        index, found = _health_by_entries(reader, self._gateways(reader, permissions))
        return index, self.visible(permissions, found)

    def _gateways(
        self, reader: Reader, permissions: Permissions = ALL_PERMISSIONS
    ) -> list[ServiceHealth]:
        return [
            ServiceHealth(name=name, passing_only=self.passing_only, node_meta=self.node_meta)
            for name in ingress_gateways_of(reader, self.service, permissions)
        ]

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        gateways = (service_topic(each.name) for each in self._gateways(reader))
        return (_kind_topic("ingress-gateway"), *gateways)


class GatewayHealth(Query, tag="health-gateway", frozen=True, kw_only=True):
    """The instances of the services behind a gateway: `list[InstanceHealth]`, by service name."""

    gateway: str

    uses_subject_index = True
    authorize = needs("service", "read", "gateway")
    asks_for_hidden = _may_be_hidden
    visible = rows_where(may_read_instance)

    def run(self, reader: Reader) -> tuple[int, list[InstanceHealth]]:
        return _health_by_entries(reader, self._services(reader))

    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, list[InstanceHealth]]:
        index, found = _health_by_entries(reader, self._services(reader, permissions))
        return index, self.visible(permissions, found)

    def _services(
        self, reader: Reader, permissions: Permissions = ALL_PERMISSIONS
    ) -> list[ServiceHealth]:
        _, behind = GatewayServices(gateway=self.gateway).run_as(permissions, reader)
        names = sorted({each.service for each in behind})
        return [ServiceHealth(name=name) for name in names]

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        services = (service_topic(each.name) for each in self._services(reader))
        return (*_gateway_topics(self.gateway), *services)


def _health_by_entries(
    reader: Reader, services: Iterable[ServiceHealth]
) -> tuple[int, list[InstanceHealth]]:
    """The instances of services that configuration entries name, and their common index."""
    found = [each.run(reader) for each in services]
    # Without the index of the entries, the result could fall when an entry no longer names a
    # service.
    index = max([max_index(reader, "config-entries"), *(index for index, _ in found)])
    return index, [instance for _, instances in found for instance in instances]
