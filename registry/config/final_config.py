"""Converts merged keys to the final `AgentConfig`.

It expands templates in addresses, fills in values that depend on the mode, on other keys or on the
machine, and then applies the rules of `registry.config.rules`.
"""

import ipaddress
from collections.abc import Iterable, Mapping
from copy import deepcopy
from functools import cache
from operator import attrgetter
from typing import Any

import msgspec
from msgspec.structs import asdict, replace

from registry.config.address_templates import Interface, expand, private_ipv4, public_ipv6
from registry.config.encryption import without_unusable_tls
from registry.config.error_collector import ErrorCollector, InvalidKey
from registry.config.features import without_disabled_features
from registry.config.kv_versions import validate_written
from registry.config.merge import merged, overlaid, with_field_of
from registry.config.paths import with_absolute_paths
from registry.config.rules import config_warnings, validate_config
from registry.config.validation_report import KeyReport, KeyStatus
from registry.config.values import DEV_TIMING, Addresses, AgentConfig
from registry.errors import ConfigError
from registry.values.sizes.value_room import LARGEST, USUAL

#: The tags that the agent adds to `tagged_addresses`, and the fields that they repeat.
OWN_ADDRESSES = {
    "lan": "advertise_addr",
    "lan_ipv4": "advertise_addr_ipv4",
    "lan_ipv6": "advertise_addr_ipv6",
    "wan": "advertise_addr_wan",
    "wan_ipv4": "advertise_addr_wan_ipv4",
    "wan_ipv6": "advertise_addr_wan_ipv6",
}
#: Fields in which 0 stands for the default, as in Consul.
_ZERO_IS_DEFAULT = (
    *("performance.raft_multiplier", "protocol", "raft_protocol"),
    *("raft_snapshot_interval_ns", "raft_snapshot_threshold", "raft_trailing_logs"),
    *("reconnect_timeout_ns", "reconnect_timeout_wan_ns"),
)
#: Time limits that Consul turns off with 0. Here they cannot be turned off.
_ALWAYS_LIMITED = (
    *("limits.https_handshake_timeout_ns", "limits.rpc_handshake_timeout_ns"),
    *("http_config.idle_timeout_ns", "http_config.read_header_timeout_ns"),
)


class HostFacts(msgspec.Struct, frozen=True):
    """Facts about this machine."""

    name: str
    interfaces: Iterable[Interface] = ()


def finalize(
    values: Mapping[str, Any], *, host: HostFacts, dev: bool = False
) -> tuple[AgentConfig, list[str | KeyReport]]:
    """Return the final configuration of merged `values`, and warnings.

    Raises `InvalidKey`, or `ConfigErrors` if several rules are broken.
    """
    values = with_absolute_paths(with_tls_defaults(values))
    warnings = list[str | KeyReport]()
    base = AgentConfig(dev_mode=True, consul=DEV_TIMING) if dev else AgentConfig()
    config = _with_derived_defaults(overlaid(base, values), values, host.name)
    for path in _ZERO_IS_DEFAULT:
        if attrgetter(path)(config) == 0:
            config = with_field_of(config, base, path)
    config = _with_room_for_values(config, values.get("limits", {}), warnings)
    for path in _ALWAYS_LIMITED:
        if attrgetter(path)(config) <= 0:
            config = with_field_of(config, base, path)
            reason = "this time limit cannot be turned off, so its default applies"
            warnings.append(KeyReport(KeyStatus.NO_EFFECT, path.removesuffix("_ns"), reason))
    if config.bootstrap_expect == 1:
        config = replace(config, bootstrap=True, bootstrap_expect=0)
        warnings.append("BootstrapExpect is set to 1; this is the same as Bootstrap mode.")
    config = without_unusable_tls(config, warnings)
    config = without_disabled_features(config, values, warnings)
    try:
        validate_written(config, values.get("kv_versions", {}))
        config = _with_addresses(config, values, host.interfaces, warnings)
    except InvalidKey as error:
        raise _with_other_errors(error, values, host, dev=dev) from None
    validate_config(config)
    return config, [*warnings, *config_warnings(config)]


def _with_room_for_values(
    config: AgentConfig, given: Mapping[str, Any], warnings: list[str | KeyReport]
) -> AgentConfig:
    """Cap the KV size limits at what the log supports, and raise Raft's timeouts to match."""
    room = LARGEST if config.log_engine == "raft" else USUAL
    sizes = {"kv_max_value_size": room.value_bytes, "txn_max_req_len": room.txn_bytes}
    for name, most in sizes.items():
        if getattr(config.limits, name) > most:
            lowered: dict[str, Any] = {name: most}
            config = replace(config, limits=replace(config.limits, **lowered))
            if given.get(name, 0) > most:
                reason = f"one entry of the log holds no more on {config.log_engine}"
                warnings.append(f"limits.{name} is lowered to {most} bytes: {reason}")
    least = config.limits.value_room.raft_multiplier_min
    if config.server and not config.dev_mode and 0 < config.performance.raft_multiplier < least:
        config = replace(config, performance=replace(config.performance, raft_multiplier=least))
        reason = "heartbeats wait behind values as large as kv_max_value_size or txn_max_req_len"
        warnings.append(f"performance.raft_multiplier is raised to {least}: {reason}")
    return config


def _with_other_errors(
    error: InvalidKey, values: Mapping[str, Any], host: HostFacts, *, dev: bool
) -> ConfigError:
    """Return the error about a key together with all other errors in the configuration.

    They are found by finalizing again without the wrong key.
    """
    assert error.field is not None, "the error names its key"
    others = deepcopy(dict(values))
    above, _, name = error.field.rpartition(".")
    (others[above] if above else others).pop(name, None)
    # Avoid a second error from the search for an address to advertise.
    others.setdefault("advertise_addr", "127.0.0.1")
    errors = ErrorCollector([error])
    try:
        finalize(others, host=host, dev=dev)
    except ConfigError as more:
        errors.found += [each for each in more.errors if each.field != error.field]
    return errors.error


def with_tls_defaults(values: Mapping[str, Any]) -> dict[str, Any]:
    """Give each listener the keys of `tls.defaults` that it does not set itself."""
    defaults = values.get("tls", {}).get("defaults", {})
    return merged({"tls": {"https": defaults, "internal_rpc": defaults}}, values)


def _with_derived_defaults(config: AgentConfig, given: Mapping[str, Any], host: str) -> AgentConfig:
    """Fill in what depends on the server mode, on other keys and on the name of the host."""
    # An empty name means the name of the host; a name of spaces is an error.
    node_name = (given.get("node_name") or host).strip()
    # A transaction must be able to hold at least one value of the allowed size.
    largest = max(config.limits.txn_max_req_len, config.limits.kv_max_value_size)
    local_scripts = given.get("enable_local_script_checks", config.enable_script_checks)
    has_min_quorum = "min_quorum" in given.get("autopilot", ())
    expected = config.bootstrap_expect if config.bootstrap_expect > 1 else 0
    min_quorum = config.autopilot.min_quorum if has_min_quorum else expected
    rpc = config.tls.internal_rpc
    verifies_servers = rpc.verify_outgoing or rpc.verify_server_hostname
    return replace(
        config,
        autopilot=replace(config.autopilot, min_quorum=min_quorum),
        has_min_quorum=has_min_quorum,
        leave_on_terminate=given.get("leave_on_terminate", not config.server),
        skip_leave_on_interrupt=given.get("skip_leave_on_interrupt", config.server),
        enable_local_script_checks=local_scripts,
        tls=replace(config.tls, internal_rpc=replace(rpc, verify_outgoing=verifies_servers)),
        limits=replace(config.limits, txn_max_req_len=largest),
        datacenter=config.datacenter.lower(),
        primary_datacenter=(given.get("primary_datacenter") or config.datacenter).lower(),
        node_name=node_name,
        server_name=node_name,
        node_id=config.node_id.lower(),
    )


def _with_addresses(
    config: AgentConfig,
    given: Mapping[str, Any],
    interfaces: Iterable[Interface],
    warnings: list[str | KeyReport],
) -> AgentConfig:
    """Expand templates, and fill in the addresses that default to other addresses.

    A template without a result leaves its key unset, and adds to `warnings`.
    """

    def expanded(key: str, text: str) -> str:
        try:
            found = expand(text, interfaces).strip()
        except ValueError as error:
            raise InvalidKey(key, f"{key}: {error}") from None
        if text.strip() and not found:
            if key == "bind_addr":
                raise InvalidKey(key, f"{key}: {text} gives no address")
            warnings.append(f"{key}: {text} gives no address on this machine")
        return found

    @cache
    def one(key: str) -> str:
        text = given.get(key, "")
        found = expanded(key, text)
        return _one_ip(key, found) if found or text.isspace() else ""

    def several(key: str, text: str) -> str:
        words = expanded(key, text).split()
        return " ".join(dict.fromkeys(_listener(key, word) for word in words))

    def of_family(key: str, default: str, version: int) -> str:
        address = one(key) or default
        fits = ipaddress.ip_address(address).version == version
        if one(key) and not fits:
            raise InvalidKey(key, f"{key}: {address} is not an IPv{version} address")
        return address if fits else ""

    if not config.bind_addr:
        raise InvalidKey("bind_addr", "bind_addr cannot be empty")
    bind = one("bind_addr") or config.bind_addr
    lan = one("advertise_addr") or _own_address(bind, interfaces)
    wan = one("advertise_addr_wan") or lan
    for key in ("start_join", "start_join_wan", "retry_join", "retry_join_wan"):
        for text in getattr(config, key):
            expanded(key, text)  # only to validate the template; each join attempt expands it again
    faces = asdict(config.addresses).items()
    config = replace(
        config,
        bind_addr=bind,
        advertise_addr=lan,
        advertise_addr_wan=wan,
        serf_lan=one("serf_lan") or bind,
        serf_wan=one("serf_wan") or bind,
        client_addr=several("client_addr", config.client_addr),
        addresses=Addresses(**{face: several(f"addresses.{face}", text) for face, text in faces}),
        recursors=tuple(
            _with_port(address, 53)
            for text in config.recursors
            for address in expanded("recursors", text).split()
        ),
        advertise_addr_ipv4=of_family("advertise_addr_ipv4", lan, 4),
        advertise_addr_ipv6=of_family("advertise_addr_ipv6", lan, 6),
        advertise_addr_wan_ipv4=of_family("advertise_addr_wan_ipv4", wan, 4),
        # Like Consul 1.8, fall back on the LAN setting.
        advertise_addr_wan_ipv6=of_family(
            "advertise_addr_wan_ipv6" if config.advertise_addr_wan_ipv6 else "advertise_addr_ipv6",
            wan,
            6,
        ),
    )
    own = {tag: ip for tag, field in OWN_ADDRESSES.items() if (ip := getattr(config, field))}
    return replace(config, tagged_addresses=config.tagged_addresses | own)


def _own_address(bind: str, interfaces: Iterable[Interface]) -> str:
    """Return the address to advertise.

    This is `bind`, unless that is 0.0.0.0 or ::. Then it is the host's only private IPv4 or public
    IPv6 address.
    """
    address = ipaddress.ip_address(bind)
    if not address.is_unspecified:
        return bind
    kind = "private IPv4" if address.version == 4 else "public IPv6"
    found = private_ipv4(interfaces) if address.version == 4 else public_ipv6(interfaces)
    if len(found) == 1:
        return found[0]
    what = f"Multiple {kind} addresses found." if found else f"No {kind} address found."
    choices = [each for each in interfaces if each.address in found] or [
        each for each in interfaces if each.version == address.version
    ]
    choices.sort(key=lambda each: not each.is_default)
    text = f"{what} Please configure one with 'bind' and/or 'advertise'."
    flags = ", ".join(map(_bind_flag, choices))
    raise InvalidKey("bind_addr", f"{text} Add one of these flags: {flags}" if flags else text)


def _bind_flag(interface: Interface) -> str:
    remark = ", has the default route" if interface.is_default else ""
    return f"-bind={interface.address} ({interface.name}{remark})"


def _ip(key: str, text: str) -> str:
    try:
        return str(ipaddress.ip_address(text.strip("[]")))
    except ValueError:
        raise InvalidKey(key, f"{key}: invalid ip address: {text}") from None


def _one_ip(key: str, text: str) -> str:
    words = text.split()
    if not words:
        raise InvalidKey(key, f"{key} cannot be empty")
    if any(word.startswith("unix://") for word in words):
        raise InvalidKey(key, f"{key} cannot be a unix socket")
    if len(words) > 1:
        raise InvalidKey(key, f"{key} must be one address, not {len(words)}: {text}")
    return _ip(key, words[0])


def _listener(key: str, word: str) -> str:
    """Return an IP or, for the HTTP API, the path of a Unix socket."""
    is_socket = word.startswith("unix://") and key in ("addresses.http", "addresses.https")
    return word if is_socket else _ip(key, word)


def _with_port(address: str, port: int) -> str:
    """Add `port`, unless the address has one."""
    try:
        version = ipaddress.ip_address(address.strip("[]")).version
    except ValueError:
        return address if ":" in address else f"{address}:{port}"
    return f"{address}:{port}" if version == 4 else f"[{address.strip('[]')}]:{port}"
