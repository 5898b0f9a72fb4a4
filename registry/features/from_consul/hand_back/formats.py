"""Makes the JSON files in which Consul keeps its registrations: `client.formats` in reverse."""

import hashlib
import ipaddress
from functools import cache
from typing import Any

import msgspec

from registry.agent.local.anti_entropy import catalog_service
from registry.agent.local.maintenance import MAINTENANCE
from registry.agent.records import LocalCheck, LocalService
from registry.features.from_consul.client.formats import CHECKS, SERVICES, STATES
from registry.http.schemas.catalog_objects import service_object
from registry.state.backup.consul.versions import Version, lacking_fields
from registry.values.definitions import CheckDefinition

#: A path in the data directory, and the content.
File = tuple[str, bytes]

#: Field of `CheckDefinition` -> its name in Consul's `ChkType`.
_CHECK_MEMBERS = {
    "id": "CheckID",
    "name": "Name",
    "notes": "Notes",
    "args": "ScriptArgs",
    "http": "HTTP",
    "method": "Method",
    "header": "Header",
    "body": "Body",
    "tcp": "TCP",
    "tcp_use_tls": "TCPUseTLS",
    "grpc": "GRPC",
    "grpc_use_tls": "GRPCUseTLS",
    "docker_container_id": "DockerContainerID",
    "shell": "Shell",
    "alias_node": "AliasNode",
    "alias_service": "AliasService",
    "ttl_ns": "TTL",
    "interval_ns": "Interval",
    "timeout_ns": "Timeout",
    "tls_skip_verify": "TLSSkipVerify",
    "tls_server_name": "TLSServerName",
    "disable_redirects": "DisableRedirects",
    "output_max_size": "OutputMaxSize",
    "success_before_passing": "SuccessBeforePassing",
    "failures_before_critical": "FailuresBeforeCritical",
    "failures_before_warning": "FailuresBeforeWarning",
    "deregister_critical_service_after_ns": "DeregisterCriticalServiceAfter",
}

#: The other fields of `CheckDefinition` that Consul gets. Any further field is reported as lost.
_CHECK_FIELDS = {
    "service_id",
    "token",
    "status",
    "h2ping_use_tls",
    "plugin_type",
    "plugin_settings",
}

#: The members of Consul's `NodeService` that we have too. Any further one is reported as lost.
_SERVICE_MEMBERS = {
    "Kind", "ID", "Service", "Tags", "Address", "TaggedAddresses", "Meta", "Port", "Ports",
    "SocketPath", "Locality", "Weights", "EnableTagOverride", "Proxy", "Connect", "CreateIndex",
    "ModifyIndex",
}  # fmt: skip

#: `plugin_type` -> its field in Consul's `ChkType`. Consul runs `os_service` only on Windows.
_TYPE_MEMBERS = {"h2ping": "H2PING", "udp": "UDP"}

_FAMILIES = {"lan_ipv4": 4, "wan_ipv4": 4, "lan_ipv6": 6, "wan_ipv6": 6}


@cache
def _lacking(version: Version) -> frozenset[str]:
    """Return the fields that this Consul's agent lacks. Consul skips a file that has any of them.

    This differs slightly from `lacking_fields`, which describes Consul's catalog. For example, the
    agent supported `Body` before the catalog did.
    """
    of_the_agent = {"CheckSpec.FailuresBeforeWarning"} if version < (1, 11) else set()
    return lacking_fields(version) - {"CheckSpec.Body"} | of_the_agent


def can_run(check: LocalCheck, version: Version) -> bool:
    """Whether this version of Consul has the type of the check."""
    if kind := check.definition.plugin_type:
        return kind in _TYPE_MEMBERS and f"CheckSpec.{_TYPE_MEMBERS[kind]}" not in _lacking(version)
    return check.runner is not None or check.type_name == MAINTENANCE


def lost_members(record: LocalService | LocalCheck, version: Version) -> list[str]:
    """Return the record's non-empty fields that this version of Consul does not support."""
    lost: list[str] = []
    if isinstance(record, LocalService):
        _service(record, version, lost)
    elif can_run(record, version):
        _check_type(record.definition, version, lost)
    return lost


def service_file(service: LocalService, version: Version) -> File:
    definition = service.definition
    body = _service(service, version, [])
    content = {"Service": body, "Token": definition.token, "Source": "remote"}
    return _file(SERVICES, definition.id, content)


def check_file(check: LocalCheck, node: str, version: Version) -> File:
    """Return a check's file. A check that Consul cannot run is written to stay critical.

    Leaving the check out would make its service look healthy.
    """
    definition = check.definition
    runs = can_run(check, version)
    record = {
        "Node": node,
        "CheckID": definition.id,
        "Name": definition.name,
        "Notes": definition.notes if runs else "Consul cannot run this check, so it is critical.",
        "ServiceID": definition.service_id,
        "ServiceName": check.service_name,
        "ServiceTags": check.service_tags,
        "Type": check.type_name,
    }
    kind = _check_type(definition, version, []) if runs and check.runner is not None else None
    content = {"Check": record, "ChkType": kind, "Token": definition.token, "Source": "remote"}
    return _file(CHECKS, definition.id, content)


def state_file(check: LocalCheck, expires: int) -> File:
    """Return a TTL check's state file, which Consul accepts until `expires` (Unix seconds)."""
    state = {"Status": check.status, "Output": check.output, "Expires": expires}
    return _file(STATES, check.check_id, {"CheckID": check.check_id, **state})


def _service(service: LocalService, version: Version, lost: list[str]) -> dict[str, Any]:
    shown = msgspec.json.decode(msgspec.json.encode(service_object(catalog_service(service))))
    lost += (name for name in shown if name not in _SERVICE_MEMBERS and shown[name])
    members = {name: value for name, value in shown.items() if name in _SERVICE_MEMBERS}
    members = _known("Service", members, version, lost)
    members["Proxy"] = _known("Proxy", members["Proxy"], version, lost)
    # Consul refuses to start if a service has both `Port` and `Ports`, or a tagged address of the
    # wrong IP family.
    if "Ports" in members:
        del members["Port"]
    for tag, each in service.definition.tagged_addresses.items():
        if tag in _FAMILIES and _family(each.address) != _FAMILIES[tag]:
            del members["TaggedAddresses"][tag]
            lost.append(f"the invalid address {tag}")
    return members


def _family(text: str) -> int | None:
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return None
    return None if "%" in text else 4 if getattr(address, "ipv4_mapped", None) else address.version


def _check_type(check: CheckDefinition, version: Version, lost: list[str]) -> dict[str, Any]:
    members = {
        member: value
        for field, member in _CHECK_MEMBERS.items()
        if (value := getattr(check, field))
    }
    others = msgspec.to_builtins(check).keys() - {
        *_CHECK_MEMBERS,
        *_CHECK_FIELDS,
    }  # without defaults
    lost += (field.title().replace("_", "") for field in sorted(others))
    if kind := check.plugin_type:
        members[_TYPE_MEMBERS[kind]] = check.plugin_settings[kind]
    if kind == "h2ping":
        members["H2PingUseTLS"] = check.h2ping_use_tls
    return _known("CheckSpec", members, version, lost)


def _known(
    owner: str, members: dict[str, Any], version: Version, lost: list[str]
) -> dict[str, Any]:
    unknown = [name for name in members if f"{owner}.{name}" in _lacking(version)]
    lost += (name for name in unknown if members[name] not in ("", {}))
    return {name: value for name, value in members.items() if name not in unknown}


def _file(folder: str, record_id: str, content: object) -> File:
    # MD5 names work in all versions: since 1.11, Consul renames such files to SHA-256.
    name = hashlib.md5(record_id.encode(), usedforsecurity=False).hexdigest()
    return f"{folder}/{name}", msgspec.json.encode(content)
