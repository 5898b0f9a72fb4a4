"""Rules for combinations of keys, and warnings.

A rule yields the key to change and the error; only its first error is reported. A warning concerns
a configuration that is valid but unwise.
"""

import ipaddress
import os
import re
import uuid
from base64 import b64decode
from collections.abc import Callable, Iterator
from functools import partial
from operator import attrgetter
from pathlib import Path
from typing import Any

from msgspec.structs import asdict

from registry.config.audit import audit_errors
from registry.config.data_dir import awaits_move, has_consul_log, own_directory
from registry.config.definition_rules import dns_warnings
from registry.config.encryption import (
    auto_encrypt_errors,
    encryption_warnings,
    tls_errors,
)
from registry.config.error_collector import ErrorCollector, InvalidKey, MissingOnHost
from registry.config.key_table import KEYS
from registry.config.kv_versions import kv_versions_errors
from registry.config.log_levels import level_of
from registry.config.telemetry import telemetry_warnings
from registry.config.tls import LISTENERS, tls_warnings, validate_files, version_errors
from registry.config.validation_report import KeyReport, KeyStatus
from registry.config.values import AgentConfig, SecretsConfig
from registry.config.web_ui import ui_path
from registry.errors import SecretUnavailable
from registry.runtime.key_files import read_keys
from registry.values.catalog import PORT_MAX, metadata_error
from registry.values.text.durations import HOUR

SYSLOG_FACILITIES = (
    *("KERN", "USER", "MAIL", "DAEMON", "AUTH", "SYSLOG", "LPR", "NEWS", "UUCP", "CRON"),
    *("AUTHPRIV", "FTP"),
    *(f"LOCAL{number}" for number in range(8)),
)
_LIMIT_MODES = ("disabled", "permissive", "enforcing")
HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
HEADER_VALUE = re.compile(r"[^\x00-\x08\x0a-\x1f\x7f]*")
#: Headers that `response_headers` must not set, because a fixed value would corrupt responses.
FRAMING_HEADERS = ("content-length", "transfer-encoding")
ENCRYPT_KEY_LENGTHS = (16, 24, 32)
RECONNECT_TIMEOUT_NS_MIN = 8 * HOUR
RAFT_MULTIPLIER_MAX = 10
#: Lowest and highest supported version of the RPC protocol.
PROTOCOLS = (2, 3)
_KEYS_OF_FILES = [
    f"tls.{listener}.{name}"
    for listener in LISTENERS
    for name in ("cert_file", "key_file", "ca_file", "ca_path")
]

_Errors = Iterator[tuple[str, str]]
_Rule = Callable[[AgentConfig], _Errors]


def validate_config(config: AgentConfig) -> None:
    """Apply all rules. Raises `InvalidKey`, or `ConfigErrors` for several."""
    _broken(config, *_RULES).raise_any()


def validate_host(config: AgentConfig) -> None:
    """Validate what the configuration refers to on this host: the data directory and TLS files."""
    errors = _broken(config, _foreign_data)
    if missing := list(_missing_files(config)):
        raise ErrorCollector([*errors.found, *missing]).error
    errors.found += _broken(config, _secrets_file).found
    with errors.collect():
        validate_files(config)
    errors.raise_any()


def _missing_files(config: AgentConfig) -> Iterator[MissingOnHost]:
    """Yield an error for each file with keys or certificates that this user cannot read."""
    of_secrets = ("secrets.key_file",) if config.secrets.key_service == "file" else ()
    for key, name in _values(config, *_KEYS_OF_FILES, *of_secrets):
        try:
            if name:
                os.close(os.open(name, os.O_RDONLY | os.O_NONBLOCK))
        except (OSError, ValueError) as error:
            reason = getattr(error, "strerror", None) or str(error)
            yield MissingOnHost(key, f"{key}: cannot read {name}: {reason.lower()}")


def _broken(config: AgentConfig, *rules: _Rule) -> ErrorCollector:
    return ErrorCollector(
        [InvalidKey(*error) for rule in rules if (error := next(rule(config), None))]
    )


def _values(config: AgentConfig, *keys: str) -> Iterator[tuple[str, Any]]:
    return ((key, attrgetter(KEYS[key].attribute)(config)) for key in keys)


def _names(config: AgentConfig) -> _Errors:
    if not config.node_name:
        yield "node_name", "node_name cannot be empty"
    for key, name in _values(config, "datacenter", "primary_datacenter"):
        if re.fullmatch(r"[a-z0-9_-]+", name) is None:
            yield key, f"{key} cannot be {name!r}. Please use only [a-z0-9-_]."
        elif len(name) > 128:  # all gossip tags of an agent must fit into 512 bytes
            yield key, f"{key} cannot be longer than 128 characters"
    if config.node_id and not _parses(uuid.UUID, config.node_id):
        yield "node_id", f"node_id: {config.node_id!r} is not a UUID"
    if reason := metadata_error(config.node_meta):
        yield "node_meta", f"node_meta invalid: {reason}"


def _parses(parse: Callable[..., object], text: str, **options: bool) -> bool:
    try:
        parse(text, **options)
    except ValueError:
        return False
    return True


def _release_dir(config: AgentConfig) -> _Errors:
    key = "release_dir"
    if config.release_dir and not (config.dev_mode and config.server):
        yield key, f"{key} needs -dev: a cluster gets its files from `registry release apply`"
    if config.release_dir and not os.path.isdir(config.release_dir):
        yield key, f'{key} "{config.release_dir}" is not a directory'


def _data_dir(config: AgentConfig) -> _Errors:
    key = "data_dir"
    path = config.data_dir
    if not path and not config.dev_mode:
        yield key, f"{key} cannot be empty; set it, or give the agent -data-dir"
    try:
        if path and Path(path).exists() and not Path(path).is_dir():
            yield key, f'{key} "{path}" is not a directory'
    except (OSError, ValueError) as error:
        yield key, f"{key} {path!r}: {error}"


def _foreign_data(config: AgentConfig) -> _Errors:
    """Reject the data directory of a Consul server, if this agent would ignore its state."""
    if config.dev_mode or not config.data_dir or not has_consul_log(config.data_dir):
        return
    data_dir = Path(config.data_dir)
    text = f"data_dir {data_dir} belongs to a Consul server"
    if awaits_move(config.data_dir) and not config.server:
        yield "data_dir", f"{text}: set server = true to move it, or choose an empty directory"
    # Our files and Consul's are mixed in one directory. Accept that only if our store exists, which
    # shows that this server has run there before.
    elif own_directory(data_dir) == data_dir and not (data_dir / "store").exists():
        yield (
            "data_dir",
            f"{text}, and has files of this program: to move the server in place, copy raft, serf,"
            " services, checks, node-id and acl-tokens.json into an empty directory",
        )


def _secrets(config: AgentConfig) -> _Errors:
    secrets = config.secrets
    if secrets == SecretsConfig():
        return
    if not config.acl.enabled:
        yield "secrets", "secrets requires 'acl.enabled = true': only tokens can read secrets"
    if not config.server:
        yield "secrets", "secrets requires 'server = true': only servers encrypt secrets"


def _secrets_file(config: AgentConfig) -> _Errors:
    if config.secrets.key_service == "file" and config.secrets.key_file:
        try:
            read_keys(config.secrets.key_file)
        except SecretUnavailable as error:
            yield "secrets.key_file", str(error)


def _bootstrap(config: AgentConfig) -> _Errors:
    key = "bootstrap_expect"
    expect = config.bootstrap_expect
    yield from _at_least(key, 0, config)
    if expect and config.dev_mode:
        yield key, "'bootstrap_expect' not allowed in dev mode"
    if expect and not config.server:
        yield key, "'bootstrap_expect > 0' requires 'server = true'"
    if expect and config.bootstrap:
        yield key, "'bootstrap_expect > 0' and 'bootstrap = true' are mutually exclusive"
    if config.bootstrap and not config.server:
        yield "bootstrap", "'bootstrap = true' requires 'server = true'"
    if config.first_engine and not config.server:
        yield "log_engine", "'log_engine' requires 'server = true': a client agent has no log"
    if not re.fullmatch("[a-z0-9_-]{0,64}", config.log_engine_name):
        yield "log_engine_name", "'log_engine_name' takes up to 64 of a-z, 0-9, '-' and '_'"


def _advertised(config: AgentConfig) -> _Errors:
    for key, name in (("advertise_addr", "address"), ("advertise_addr_wan", "WAN address")):
        if ipaddress.ip_address(getattr(config, key)).is_unspecified:
            yield key, f"Advertise {name} cannot be 0.0.0.0, :: or [::]"


def _ports(config: AgentConfig) -> _Errors:
    for name, port in asdict(config.ports).items():
        if port > PORT_MAX:
            yield f"ports.{name}", f"ports.{name}: invalid port {port}"
    for name in ("server", "serf_lan") if config.server else ("serf_lan",):
        if getattr(config.ports, name) <= 0:
            yield f"ports.{name}", f"ports.{name} cannot be disabled"


def _listeners_unique(config: AgentConfig) -> _Errors:
    """Reject two TCP listeners on the same address and port."""
    faces = ("dns", "http", "https")
    listeners = [(face, address) for face in faces for address in config.listen_addresses(face)]
    listeners.append(("serf_lan", config.serf_lan))
    if config.server:
        listeners += [("serf_wan", config.serf_wan), ("server", config.bind_addr)]
    taken: dict[tuple[str, int], str] = {}
    for name, address in listeners:
        key = f"ports.{name}"
        port = getattr(config.ports, name)
        # Ignore the port for a Unix socket, which its path alone identifies.
        listener = (address, 0 if address.startswith("unix://") else port)
        if port > 0 and listener in taken:
            yield key, f"{key}: {address}:{port} is already used by {taken[listener]}"
        taken[listener] = name


def _ui(config: AgentConfig) -> _Errors:
    # -dev enables the UI, so both keys are allowed there.
    if config.ui_config.enabled and config.ui_config.dir and not config.dev_mode:
        both = "ui_config.enabled (-ui) and ui_config.dir (-ui-dir)"
        yield "ui_config.dir", f"{both} cannot be set together; the first serves the built-in files"
    key = "ui_config.content_path"
    path = config.ui_config.content_path
    if re.fullmatch(r"[A-Za-z0-9/_-]*", path) is None:
        yield key, f'{key} can only contain letters, digits, -, _ and /. received: "{path}"'
    if re.search(r"/v\d+/", ui_path(config)):
        yield key, f"{key} cannot have 'v[0-9]/'. received: \"{path}\""
    if path == "/" or ui_path(config) == "/debug/pprof/":
        yield key, f"{key} cannot be {path}: the HTTP API uses that path"


def _reported_version(config: AgentConfig) -> _Errors:
    key = "reported_version"
    version = config.reported_version
    if re.fullmatch(r"[1-9][0-9]{0,2}(\.[0-9]{1,3}){2}", version) is None:
        yield key, f'{key} must be three numbers from 1.0.0 up, such as "1.20.1", not "{version}"'


def _at_least(key: str, least: int, config: AgentConfig) -> _Errors:
    if (value := attrgetter(key)(config)) < least:
        bound = "greater than or equal to zero" if least == 0 else f"at least {least}"
        yield key, f"{key} cannot be {value}. Must be {bound}"


def _raft_multiplier(config: AgentConfig) -> _Errors:
    key = "performance.raft_multiplier"
    multiplier = config.performance.raft_multiplier
    if not 1 <= multiplier <= RAFT_MULTIPLIER_MAX:
        yield key, f"{key} cannot be {multiplier}. Must be between 1 and {RAFT_MULTIPLIER_MAX}"


def _protocol(config: AgentConfig) -> _Errors:
    low, high = PROTOCOLS
    if not low <= config.protocol <= high:
        what = f"'{config.protocol}' too {'low' if config.protocol < low else 'high'}"
        yield "protocol", f"Protocol version {what}. Must be in range: [{low}, {high}]"


def _times(config: AgentConfig) -> _Errors:
    keys = ("default_query_time", "max_query_time", "session_ttl_min")
    advertised = "advertise_reconnect_timeout"
    timeouts = ("reconnect_timeout", "reconnect_timeout_wan", advertised)
    for key, time_ns in _values(config, *keys, *timeouts):
        if time_ns < 0:
            yield key, f"{key} cannot be negative"
    if config.server and config.advertise_reconnect_timeout_ns:
        yield advertised, f"{advertised} can only be used on a client"


def _choices(config: AgentConfig) -> _Errors:
    policies = ("allow", "deny")
    strategy = config.dns_config.recursor_strategy
    facility = config.syslog_facility.upper() if config.enable_syslog else ""
    for key, value, choices in (
        ("acl.default_policy", config.acl.default_policy, policies),
        ("acl.mode", config.acl.mode, ("enforce", "observe")),
        ("acl.down_policy", config.acl.down_policy, (*policies, "extend-cache", "async-cache")),
        ("limits.request_limits.mode", config.limits.request_limits.mode, _LIMIT_MODES),
        ("syslog_facility", facility, ("", *SYSLOG_FACILITIES)),
        ("dns_config.recursor_strategy", strategy, ("", "sequential", "random")),
    ):
        if value not in choices:
            yield key, f"{key}: {value!r} is not one of {', '.join(filter(None, choices))}"


def _encrypt(config: AgentConfig) -> _Errors:
    if not _parses(b64decode, config.encrypt, validate=True):
        yield "encrypt", "encrypt: the key is not base64"
    elif config.encrypt and (length := len(b64decode(config.encrypt))) not in ENCRYPT_KEY_LENGTHS:
        yield "encrypt", f"encrypt: the key has {length} bytes, not 16, 24 or 32"


def _networks(config: AgentConfig) -> _Errors:
    keys = ("http_config.allow_write_http_from", "serf_lan_allowed_cidrs", "serf_wan_allowed_cidrs")
    for key, networks in _values(config, *keys, "external_check_cidrs"):
        for network in networks:
            if "/" not in network or not _parses(ipaddress.ip_network, network, strict=False):
                yield key, f"{key}: invalid cidr: {network}"


def _alt_domain(config: AgentConfig) -> _Errors:
    first = config.alt_domain.strip(".").split(".")[0]
    reserved = ("service", "connect", "node", "query", "addr", config.datacenter)
    if first and first in reserved:
        yield "alt_domain", f"alt_domain cannot start with {{{','.join(reserved)}}}"


def _socket_mode(config: AgentConfig) -> _Errors:
    mode = config.unix_sockets.mode
    if mode and re.fullmatch(r"0?o?[0-7]{1,4}", mode) is None:
        yield "unix_sockets.mode", f"unix_sockets.mode: {mode!r} is not octal"


def _log_level(config: AgentConfig) -> _Errors:
    if not _parses(level_of, config.log_level):
        known = "TRACE, DEBUG, INFO, WARN, ERR"
        yield "log_level", f"Invalid log level: {config.log_level}. Valid log levels are: {known}"


def _domains(config: AgentConfig) -> _Errors:
    for key, text in _values(config, "domain", "alt_domain"):
        name = text.removesuffix(".").encode("utf-8", "replace")
        if name and not all(0 < len(label) <= 63 for label in name.split(b".")):
            yield key, f"{key}: {text!r} is not a domain name"


def _response_headers(config: AgentConfig) -> _Errors:
    key = "http_config.response_headers"
    for name, value in config.http_config.response_headers.items():
        if not HEADER_NAME.fullmatch(name):
            yield key, f"{key}: {name!r} is not a header name"
        if name.lower() in FRAMING_HEADERS:
            yield key, f"{key}: {name} differs in each response; remove it"
        if HEADER_VALUE.fullmatch(value) is None:
            yield key, f"{key}: the value of {name} holds a control character"


def _recursors(config: AgentConfig) -> _Errors:
    for recursor in config.recursors:
        host, _, port = recursor.rpartition(":")
        if not host or re.fullmatch(r"[0-9]{1,5}", port) is None or not 0 < int(port) <= PORT_MAX:
            yield "recursors", f"recursors: {recursor!r} is not an address with a port"


def _audit(config: AgentConfig) -> _Errors:
    if not config.audit.enabled:
        return
    if "audit" in config.plugins.disable:
        yield (
            "audit.enabled",
            'audit.enabled conflicts with "audit" in plugins.disable',
        )
    yield from audit_errors(config.audit)


#: Applied in this order.
_RULES: tuple[_Rule, ...] = (
    _names,
    _data_dir,
    _release_dir,
    _bootstrap,
    _advertised,
    _ports,
    _listeners_unique,
    _ui,
    _reported_version,
    partial(_at_least, "autopilot.max_trailing_logs", 0),
    partial(_at_least, "dns_config.udp_answer_limit", 0),
    partial(_at_least, "dns_config.a_record_limit", 0),
    partial(_at_least, "check_output_max_size", 1),
    partial(_at_least, "storage_cache_mb", 4),
    _raft_multiplier,
    _protocol,
    _times,
    _choices,
    _encrypt,
    _secrets,
    _networks,
    _alt_domain,
    _socket_mode,
    version_errors,
    tls_errors,
    auto_encrypt_errors,
    _audit,
    kv_versions_errors,
    _log_level,
    _domains,
    _response_headers,
    _recursors,
)


def config_warnings(config: AgentConfig) -> Iterator[str | KeyReport]:
    """Yield the warnings about a valid configuration."""
    expect = config.bootstrap_expect
    is_primary = config.server and config.primary_datacenter == config.datacenter
    if config.acl.enabled and config.acl.tokens.initial_management and not is_primary:
        key = "acl.tokens.initial_management"
        yield KeyReport(KeyStatus.NO_EFFECT, key, "only servers of the primary datacenter use it")
    for key, time_ns in _values(config, "reconnect_timeout", "reconnect_timeout_wan"):
        if time_ns < RECONNECT_TIMEOUT_NS_MIN:
            yield f"{key} is below 8h: a server that is down for longer is removed from the cluster"
    if config.dev_mode and config.data_dir:
        yield "data_dir is not used with -dev: a stop loses all data; leave out -dev to keep it"
    if config.bootstrap:
        yield "bootstrap = true: do not enable unless necessary"
    if expect == 2:
        yield "bootstrap_expect = 2: two servers cannot survive the loss of either"
    elif expect and expect % 2 == 0:
        reason = f"an even number of servers tolerates no more failures than {expect - 1}"
        yield f"bootstrap_expect = {expect}: {reason}"
    is_listed = config.acl.enabled or config.http_config.allow_write_http_from
    if config.enable_script_checks and not config.restricts_writers:
        yield (
            "enable_script_checks applies only to files: script checks over HTTP need ACLs with"
            " default_policy deny, allow_write_http_from, or an API that listens only on loopback"
        )
    elif config.enable_script_checks and not is_listed:
        yield (
            "enable_script_checks without ACLs and without allow_write_http_from lets every client"
            " that reaches the HTTP port run programs here; use enable_local_script_checks"
        )
    if config.ports.https > 0 and not (config.tls.https.cert_file or config.auto_encrypt.tls):
        yield "ports.https: HTTPS refuses every connection: cert_file and key_file are not set"
    yield from tls_warnings(config)
    yield from encryption_warnings(config)
    if config.acl.observes:
        yield 'acl.mode = "observe": rules are NOT enforced; any client can read and change data'
    yield from dns_warnings("node name", config.node_name)
    yield from telemetry_warnings(config)
