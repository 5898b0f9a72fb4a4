"""The value of `DebugConfig` in `/v1/agent/self`: the agent's configuration without secrets.

Settings appear twice: nested under the keys of the configuration file in CamelCase, and under
Consul's flat names (`SerfAdvertiseAddrLAN`), which clients of the API read.
"""

import math
from collections.abc import Iterator, Mapping
from operator import attrgetter
from typing import Any, Final

import msgspec

from registry import REVISION
from registry.config.key_table import KEYS, Key
from registry.config.values import AgentConfig, Tokens
from registry.redaction import redact_urls
from registry.values.text.discovery import redact_join
from registry.values.text.durations import format_duration

#: The names of the fields that the configuration declares as secret.
_SECRET: Final = {
    *Tokens.__struct_fields__,
    *(key.attribute.rpartition(".")[2] for key in KEYS.values() if key.is_secret),
}

_INITIALS = frozenset(
    {"acl", "ca", "dns", "http", "https", "id", "ip", "json", "rpc", "tls", "ttl", "ui"}
)
_FLAT_INITIALS = _INITIALS | {"kv", "soa", "udp"}

#: Consul's name in `DebugConfig` -> our configuration key. Most such names come from a key's `flat`
#: annotation. These cannot, because two keys share a field or a key has two names.
_MORE_FLAT_NAMES: Final = {
    "ACLInitialManagementToken": "acl.tokens.initial_management",
    "CAFile": "tls.defaults.ca_file",
    "CAPath": "tls.defaults.ca_path",
    "CertFile": "tls.defaults.cert_file",
    "KeyFile": "tls.defaults.key_file",
    "TLSCipherSuites": "tls.defaults.tls_cipher_suites",
    "TLSMinVersion": "tls.defaults.tls_min_version",
    "VerifyIncoming": "tls.defaults.verify_incoming",
    "VerifyIncomingHTTPS": "tls.https.verify_incoming",
    "VerifyIncomingRPC": "tls.internal_rpc.verify_incoming",
    "VerifyOutgoing": "tls.internal_rpc.verify_outgoing",
    "VerifyServerHostname": "tls.internal_rpc.verify_server_hostname",
}

#: Settings of features that are not supported, with the values of an agent that does not use them.
_ABSENT: Final[Mapping[str, Any]] = {
    "AutopilotDisableUpgradeMigration": False,
    "AutopilotRedundancyZoneTag": "",
    "AutopilotUpgradeVersionTag": "",
    "ConfigEntryBootstrap": [],
    "ConnectCAConfig": {},
    "ConnectCAProvider": "",
    "ConnectEnabled": False,
    "ConnectMeshGatewayWANFederationEnabled": False,
    "ConnectSidecarMaxPort": 0,
    "ConnectSidecarMinPort": 0,
    "ConnectTestCALeafRootChangeSpread": "0s",
    "EnableCentralServiceConfig": True,
    "ExposeMaxPort": 0,
    "ExposeMinPort": 0,
    "GRPCAddrs": [],
    "GRPCTLSAddrs": [],
    "GRPCTLSPort": -1,
    "NonVotingServer": False,
    "PrimaryGateways": [],
    "PrimaryGatewaysInterval": "30s",
    "SegmentName": "",
    "Segments": [],
}


def debug_config(config: AgentConfig) -> dict[str, Any]:
    """Return the value of `DebugConfig`. A port that is not open is -1."""
    addresses = _addresses(config)
    config = msgspec.structs.replace(config, ports=config.open_ports)
    nested = render_config(config)
    telemetry = nested["Telemetry"]
    telemetry["PrometheusOpts"] = {"Expiration": telemetry["PrometheusRetentionTime"]}
    return {
        **nested,
        **{name: _value_at(config, key.attribute) for name, key in sorted(_flat_names())},
        **{name: _value_at(config, path) for name, path in _MORE_FLAT_NAMES.items()},
        **addresses,
        **_ABSENT,
        "Revision": REVISION,
        "VersionPrerelease": "",
    }


def render_config(config: msgspec.Struct) -> dict[str, Any]:
    """Return a section of the configuration with its keys in CamelCase."""
    return {
        _camel(name.removesuffix("_ns")): _render(name, getattr(config, name))
        for name in config.__struct_fields__
    }


def _flat_names() -> Iterator[tuple[str, Key]]:
    """Yield Consul's top-level names in `DebugConfig`, each with our configuration key."""
    for key in KEYS.values():
        above, _, name = key.attribute.removesuffix("_ns").rpartition(".")
        if key.flat_name and "*" not in key.flat_name:
            yield key.flat_name, key
        elif above and (pattern := KEYS[above].flat_name):
            yield pattern.replace("*", _camel(name, _FLAT_INITIALS)), key


def _value_at(config: AgentConfig, path: str) -> Any:
    return _render(path.rpartition(".")[2], attrgetter(path)(config))


def _addresses(config: AgentConfig) -> dict[str, Any]:
    """Return the listening and advertised addresses as URLs."""
    ports = config.open_ports
    return {
        "ClientAddrs": config.client_addr.split(),
        "DNSAddrs": [
            _url(address, ports.dns, scheme)
            for address in config.listen_addresses("dns")
            for scheme in ("tcp", "udp")
        ],
        "HTTPAddrs": [_url(each, ports.http) for each in config.listen_addresses("http")],
        "HTTPSAddrs": [_url(each, ports.https) for each in config.listen_addresses("https")],
        "RPCAdvertiseAddr": _url(config.advertise_addr, ports.server),
        "RPCBindAddr": _url(config.bind_addr, ports.server),
        "SerfAdvertiseAddrLAN": _url(config.advertise_addr, ports.serf_lan),
        "SerfAdvertiseAddrWAN": _url(config.advertise_addr_wan, ports.serf_wan),
        "SerfBindAddrLAN": _url(config.serf_lan, ports.serf_lan),
        "SerfBindAddrWAN": _url(config.serf_wan, ports.serf_wan),
    }


def _url(address: str, port: int, scheme: str = "tcp") -> str:
    """Return an address as URL, or "" if its port is disabled."""
    if address.startswith("unix://"):
        return address
    host = f"[{address}]" if ":" in address and not address.startswith("[") else address
    return f"{scheme}://{host}:{port}" if port > 0 else ""


def _render(name: str, value: Any) -> Any:
    if isinstance(value, msgspec.Struct):
        return render_config(value)
    if isinstance(value, str) and name in _SECRET:
        return "hidden" if value else ""
    if name.endswith("_ns") and isinstance(value, dict):
        return {subject: format_duration(item) for subject, item in value.items()}
    if name.endswith("_ns"):
        return format_duration(value)
    if isinstance(value, dict) and any(isinstance(each, msgspec.Struct) for each in value.values()):
        return {subject: render_config(section) for subject, section in value.items()}
    if isinstance(value, str):
        return redact_urls(redact_join(value))
    if isinstance(value, dict):
        return {subject: _render("", item) for subject, item in value.items()}
    if isinstance(value, tuple):
        return [_render("", item) for item in value]
    return str(value) if value == math.inf else value


def _camel(name: str, initials: frozenset[str] = _INITIALS) -> str:
    return "".join(part.upper() if part in initials else part.title() for part in name.split("_"))
