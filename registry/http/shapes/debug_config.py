"""The value of `DebugConfig` in `/v1/agent/self`: the agent's configuration without secrets.

Settings appear twice: nested under the keys of the configuration file in CamelCase, and under
Consul's flat names (`SerfAdvertiseAddrLAN`), which clients of the API read.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from operator import attrgetter
from typing import Any, Final

import msgspec

from registry import COMPATIBLE_VERSION
from registry.config.values import AgentConfig
from registry.values.durations import format_duration

_SECRET = re.compile(
    r"encrypt$|(^|_)(token|secret|password)s?$|^(master|agent|agent_master|default|replication)$"
)
_SHOWN_ANYWAY = frozenset({"enable_token_replication", "enable_token_persistence"})

_INITIALS = frozenset(
    {"acl", "dns", "http", "https", "id", "ip", "json", "rpc", "tls", "ttl", "ui"}
)
_FLAT_INITIALS = _INITIALS | {"kv", "soa", "udp"}

#: Consul's flat name, and the path of the setting that it shows, if `_SECTIONS` does not give it.
_TABLE: Final = """
ACLAgentMasterToken acl.tokens.agent_master
ACLAgentToken acl.tokens.agent
ACLDatacenter primary_datacenter
ACLDefaultPolicy acl.default_policy
ACLDisabledTTL acl.disabled_ttl_ns
ACLDownPolicy acl.down_policy
ACLEnableKeyListPolicy acl.enable_key_list_policy
ACLEnableTokenPersistence acl.enable_token_persistence
ACLMasterToken acl.tokens.master
ACLPolicyTTL acl.policy_ttl_ns
ACLReplicationToken acl.tokens.replication
ACLRoleTTL acl.role_ttl_ns
ACLToken acl.tokens.default
ACLTokenReplication acl.enable_token_replication
ACLTokenTTL acl.token_ttl_ns
ACLsEnabled acl.enabled
AEInterval ae_interval_ns
AdvertiseAddrLAN advertise_addr
AdvertiseAddrWAN advertise_addr_wan
AllowWriteHTTPFrom http_config.allow_write_http_from
CAFile ca_file
CAPath ca_path
DNSAltDomain alt_domain
DNSDomain domain
DNSNodeMetaTXT dns_config.enable_additional_node_meta_txt
DNSPort ports.dns
DNSRecursors recursors
DisableHTTPUnprintableCharFilter disable_http_unprintable_char_filter
EnableAgentTLSForChecks enable_agent_tls_for_checks
EnableRemoteScriptChecks enable_script_checks
EncryptKey encrypt
GRPCPort ports.grpc
HTTPBlockEndpoints http_config.block_endpoints
HTTPPort ports.http
HTTPResponseHeaders http_config.response_headers
HTTPSPort ports.https
HTTPUseCache http_config.use_cache
LeaveDrainTime performance.leave_drain_time_ns
LeaveOnTerm leave_on_terminate
RPCHoldTimeout performance.rpc_hold_timeout_ns
RPCProtocol protocol
RPCRateLimit limits.rpc_rate
ReconnectTimeoutLAN reconnect_timeout_ns
ReconnectTimeoutWAN reconnect_timeout_wan_ns
RetryJoinIntervalLAN retry_interval_ns
RetryJoinIntervalWAN retry_interval_wan_ns
RetryJoinLAN retry_join
RetryJoinMaxAttemptsLAN retry_max
RetryJoinMaxAttemptsWAN retry_max_wan
RetryJoinWAN retry_join_wan
SerfAllowedCIDRsLAN serf_lan_allowed_cidrs
SerfAllowedCIDRsWAN serf_wan_allowed_cidrs
SerfPortLAN ports.serf_lan
SerfPortWAN ports.serf_wan
ServerMode server
ServerPort ports.server
SessionTTLMin session_ttl_min_ns
SkipLeaveOnInt skip_leave_on_interrupt
StartJoinAddrsLAN start_join
StartJoinAddrsWAN start_join_wan
TranslateWANAddrs translate_wan_addrs
UIContentPath ui_content_path
UIDir ui_dir
VerifyIncomingHTTPS verify_incoming_https
VerifyIncomingRPC verify_incoming_rpc
"""
_KEYS: Final[Mapping[str, str]] = {
    name: key for name, _, key in (line.partition(" ") for line in _TABLE.strip().splitlines())
}

#: Sections whose settings have flat names of one form: this prefix, and the key in CamelCase.
_SECTIONS: Final[Mapping[str, str]] = {
    "autopilot": "Autopilot",
    "consul.coordinate": "ConsulCoordinate",
    "consul.raft": "ConsulRaft",
    "consul.server": "ConsulServer",
    "dns_config": "DNS",
    "gossip_lan": "GossipLAN",
    "gossip_wan": "GossipWAN",
    "limits": "",
    "unix_sockets": "UnixSocket",
}

#: Settings of features that are not supported, with the values of an agent that does not use them.
_ABSENT: Final[Mapping[str, Any]] = {
    "AutoEncryptAllowTLS": False,
    "AutoEncryptDNSSAN": [],
    "AutoEncryptIPSAN": [],
    "AutoEncryptTLS": False,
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
    "NonVotingServer": False,
    "PrimaryGateways": [],
    "PrimaryGatewaysInterval": "30s",
    "SegmentName": "",
    "Segments": [],
}


def debug_config(config: AgentConfig) -> dict[str, Any]:
    """Return the value of `DebugConfig`."""
    return {
        **shown_config(config),
        **{name: _value_at(config, path) for name, path in _flat_names(config)},
        **_addresses(config),
        **_ABSENT,
        "Revision": "",
        "Version": COMPATIBLE_VERSION,
        "VersionPrerelease": "",
    }


def shown_config(config: msgspec.Struct) -> dict[str, Any]:
    """Return a section of the configuration with its keys in CamelCase."""
    return {
        _camel(name.removesuffix("_ns")): _shown(name, getattr(config, name))
        for name in config.__struct_fields__
    }


def _flat_names(config: AgentConfig) -> list[tuple[str, str]]:
    """Return Consul's flat names in order, each with the path of its setting."""
    derived = [
        (prefix + _camel(name.removesuffix("_ns"), _FLAT_INITIALS), f"{section}.{name}")
        for section, prefix in _SECTIONS.items()
        for name in attrgetter(section)(config).__struct_fields__
    ]
    stated = set(_KEYS.values())
    return sorted([*_KEYS.items(), *(pair for pair in derived if pair[1] not in stated)])


def _value_at(config: AgentConfig, path: str) -> Any:
    return _shown(path.rpartition(".")[2], attrgetter(path)(config))


def _addresses(config: AgentConfig) -> dict[str, Any]:
    """Return the listening and advertised addresses as URLs."""
    ports = config.ports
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


def _shown(name: str, value: Any) -> Any:
    if isinstance(value, msgspec.Struct):
        return shown_config(value)
    if name not in _SHOWN_ANYWAY and isinstance(value, str) and _SECRET.search(name):
        return "hidden" if value else ""
    if name.endswith("_ns"):
        return _durations(value)
    if isinstance(value, tuple):
        return list(value)
    if isinstance(value, float) and value in (float("inf"), float("-inf")):
        return str(value)
    return value


def _durations(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: format_duration(item) for name, item in value.items()}
    return format_duration(value)


def _camel(name: str, initials: frozenset[str] = _INITIALS) -> str:
    return "".join(part.upper() if part in initials else part.title() for part in name.split("_"))
