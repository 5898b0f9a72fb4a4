"""Loading whole configurations from files, directories and flags, with all errors."""

import contextlib
import json
from pathlib import Path
from typing import Any

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from registry import builtins
from registry.agent.process.startup import load_plugins, prepare
from registry.app.validation import validate_paths
from registry.config.address_templates import Interface
from registry.config.final_config import HostFacts
from registry.config.flags import AgentFlags, parse_agent_flags
from registry.config.loader import (
    LoadedConfig,
    load_config,
    load_flags,
    plugin_selection,
)
from registry.config.validation_report import KeyStatus
from registry.errors import ConfigError
from registry.hooks import CheckType, DefinitionSource, WatchHandler, hookimpl
from registry.plugins import Plugins
from registry.values.definitions import CheckDefinition, ServiceDefinition
from registry.values.text.durations import HOUR, MILLISECOND, SECOND

HOST = HostFacts("box", (Interface(name="eth0", address="10.0.0.5"),))
SERVER = ["-server", "-data-dir=/nowhere/data"]


def load(*arguments: str, host: HostFacts = HOST, plugins: Any = None) -> LoadedConfig:
    return load_config(arguments, plugins, host=host)


def load_hcl(text: str, *arguments: str) -> LoadedConfig:
    return load("-dev", *arguments, "-hcl", text)


def write(path: Path, content: Any) -> Path:
    path.write_text(content if isinstance(content, str) else json.dumps(content))
    return path


# -- defaults and modes


def test_defaults_of_a_client() -> None:
    config = load("-data-dir=/nowhere").config
    assert (config.node_name, config.datacenter, config.server) == ("box", "dc1", False)
    assert (config.bind_addr, config.client_addr) == ("0.0.0.0", "127.0.0.1")
    assert (config.advertise_addr, config.advertise_addr_wan) == ("10.0.0.5", "10.0.0.5")
    assert (config.leave_on_terminate, config.skip_leave_on_interrupt) == (True, False)
    assert (config.enable_script_checks, config.enable_local_script_checks) == (False, False)
    assert config.listen_addresses("http") == ("127.0.0.1",)
    assert config.listen_addresses("https") == ()


def test_defaults_of_a_server() -> None:
    config = load(*SERVER).config
    assert (config.leave_on_terminate, config.skip_leave_on_interrupt) == (False, True)


def test_development_mode() -> None:
    config = load("-dev").config
    assert config.dev_mode
    assert (config.server, config.ui_config.enabled, config.enable_debug) == (True, True, True)
    assert (config.bind_addr, config.advertise_addr) == ("127.0.0.1", "127.0.0.1")
    assert (config.data_dir, config.log_level, config.ports.grpc) == ("", "INFO", -1)
    assert config.performance.raft_multiplier == 1
    assert config.consul.raft.election_timeout_ns == 52 * MILLISECOND
    assert config.gossip_lan.suspicion_mult == config.gossip_wan.suspicion_mult == 3


def test_files_win_over_development_mode_and_flags_over_files(tmp_path: Path) -> None:
    file = write(
        tmp_path / "a.json", {"log_level": "warn", "node_name": "f", "bind_addr": "127.0.0.2"}
    )
    config = load("-dev", f"-config-file={file}", "-node=g").config
    assert (config.log_level, config.node_name, config.bind_addr) == ("warn", "g", "127.0.0.2")


# -- files


@pytest.mark.parametrize("name", ["acl.json", "acl.HCL"])
@pytest.mark.parametrize(
    "flags", ["-config-dir={}", "-config-dir={} -config-format=json", "-config-file={}/{name}"]
)
def test_a_directory_in_place_of_a_file_is_an_error(tmp_path, flags, name):
    """Docker creates it if the source of a mounted file is missing."""
    (tmp_path / name).mkdir()
    with pytest.raises(ConfigError, match=f"{name}: this is a directory"):
        load("-dev", *flags.format(tmp_path, name=name).split())


def test_a_directory_with_a_suffix_is_read_only_if_a_flag_names_it(tmp_path):
    (inner := tmp_path / "conf.json").mkdir()
    write(inner / "name.json", {"node_name": "inner"})
    assert load("-dev", f"-config-dir={inner}").config.node_name == "inner"
    both = load("-dev", f"-config-dir={tmp_path}", f"-config-dir={inner}/../conf.json/")
    assert both.config.node_name == "inner"
    with pytest.raises(ConfigError, match=r"conf\.json: this is a directory"):
        load("-dev", f"-config-dir={tmp_path}")


def test_order_of_files_and_directories(tmp_path: Path) -> None:
    first = tmp_path / "first"
    first.mkdir()
    write(first / "b.json", {"node_name": "b", "retry_join": ["b"]})
    write(first / "a.hcl", 'node_name = "a" retry_join = ["a"] node_meta { x = "a" y = "a" }')
    write(first / "c.txt", "not read")
    (first / "d").mkdir()
    last = write(tmp_path / "last.json", {"retry_join": ["last"], "node_meta": {"y": "last"}})
    loaded = load(
        "-dev",
        f"-config-dir={first}",
        f"-config-file={last}",
        "-retry-join=flag",
        "-hcl",
        'node_name = "hcl"',
    )
    assert loaded.config.node_name == "hcl"
    assert loaded.config.retry_join == ("a", "b", "last", "flag")
    assert loaded.config.node_meta == {"x": "a", "y": "last"}
    assert loaded.sources == (str(first / "a.hcl"), str(first / "b.json"), str(last))
    assert loaded.paths == (str(first), str(last))


def test_one_format_for_all_files(tmp_path: Path) -> None:
    write(tmp_path / "a.conf", {"node_name": "a"})
    assert load("-dev", f"-config-dir={tmp_path}").config.node_name == "box"
    assert load("-dev", f"-config-dir={tmp_path}", "-config-format=json").config.node_name == "a"


def test_definitions_of_all_files_are_added_together(tmp_path: Path) -> None:
    write(
        tmp_path / "a.json",
        {
            "service": {"name": "a"},
            "services": [{"name": "b"}],
            "check": {"name": "x", "ttl": "1s"},
        },
    )
    write(
        tmp_path / "b.json",
        {
            "service": {"name": "c"},
            "checks": [{"id": "y", "ttl": "1s"}],
            "watches": [{"type": "nodes", "args": ["true"]}],
        },
    )
    loaded = load("-dev", f"-config-dir={tmp_path}")
    assert [service.name for service in loaded.services] == ["a", "b", "c"]
    assert [(check.id, check.name) for check in loaded.checks] == [("", "x"), ("y", "y")]
    assert [watch.type for watch in loaded.watches] == ["nodes"]


def test_the_later_of_two_services_with_one_id_wins(tmp_path: Path) -> None:
    write(tmp_path / "a.json", {"service": {"name": "a", "port": 1}})
    write(tmp_path / "b.json", '{\n"service": {"name": "x", "id": "a", "port": 2}}')
    loaded = load("-dev", f"-config-dir={tmp_path}")
    assert loaded.services == (ServiceDefinition(id="a", name="x", port=2),)
    assert loaded.warnings == (
        f"{tmp_path}/b.json:2: service 'a' replaces the one from {tmp_path}/a.json:1; "
        'to keep both, give each its own "id"',
    )


@pytest.mark.parametrize(
    ("name", "content", "reason"),
    [
        pytest.param("a.json", "{", ":1:2: invalid JSON: missing } or ]", id="bad JSON"),
        pytest.param("a.json", b"{\n\xff}", ":2: the file is not UTF-8 text", id="not text"),
        pytest.param(
            "a.json", '{\n\n"no_such": 1}', ":3: invalid config key no_such", id="unknown key"
        ),
        pytest.param(
            "a.hcl",
            "ports {\n htp = 1\n}",
            ":2: invalid config key ports.htp",
            id="unknown key in HCL",
        ),
        pytest.param(
            "a.json",
            '{"service": {"name": "x",\n"port": "80"}}',
            ":2: service.port must be a number, not a string; write it without quotes",
            id="type in a definition",
        ),
        pytest.param(
            "a.json",
            '{"services": [{"name": "x"},\n{"name": "y", "EnableTagOverride": true}]}',
            ":2: invalid config key services[1].EnableTagOverride",
            id="the API's spelling in a file",
        ),
        pytest.param(
            "a.json",
            '{"service": {"name": "x", "check":\n{"interval": "5"}}}',
            ':2: service.check.interval needs a unit; write "5s" for seconds',
            id="duration in a definition",
        ),
        pytest.param(
            "a.json",
            '{"services": [\n{"name": "x", "checks": [{"http": "y"}]}]}',
            ":2: services[0]: Invalid check: Interval must be > 0 for Script, HTTP, or TCP checks",
            id="incomplete check",
        ),
        pytest.param(
            "a.json", '{"service": {"port": 1}}', ":1: service: Missing service name", id="no name"
        ),
        pytest.param(
            "a.json",
            '{"check": {"ttl": "1s"}}',
            ":1: check: Missing check name",
            id="check without a name",
        ),
        pytest.param(
            "a.json",
            '{"check": {"name": "x", "interval": "1s", "args": ["true"]}}',
            ":1: check: Scripts are disabled on this agent; to enable, configure"
            " 'enable_script_checks' or 'enable_local_script_checks' to true",
            id="script",
        ),
        pytest.param(
            "a.json", '{"log_level": "loud"}', ":1: Invalid log level: loud.", id="log level"
        ),
        pytest.param(
            "a.json",
            '{\n"ports": {\n"http": 70000}}',
            ":3: ports.http: invalid port 70000",
            id="a rule",
        ),
        pytest.param(
            "a.json",
            '{"watches": [\n{"type": "x"}]}',
            ":2: watches[0]: unknown watch type 'x'",
            id="watch",
        ),
        pytest.param("a.txt", "", ": the file name must end in .hcl or .json", id="suffix"),
    ],
)
def test_errors_name_file_line_and_key(
    tmp_path: Path, name: str, content: str | bytes, reason: str
) -> None:
    file = tmp_path / name
    file.write_bytes(content if isinstance(content, bytes) else content.encode())
    with pytest.raises(ConfigError) as caught:
        load("-dev", f"-config-file={file}")
    assert str(caught.value).startswith(f"{file}{reason}")
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize("flag", ["-config-file=/nowhere/a.json", "-config-dir=/nowhere/conf.d"])
def test_a_missing_path(flag: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load("-dev", flag)
    assert str(caught.value) == f"{flag.partition('=')[2]}: no such file or directory"


def test_an_unknown_format() -> None:
    with pytest.raises(ConfigError, match="config-format: unknown format 'yaml'; known: hcl, json"):
        load("-dev", "-config-dir=/tmp", "-config-format=yaml")


# -- rules


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        pytest.param([], "data_dir cannot be empty", id="no data directory"),
        pytest.param(
            ["-data-dir=/dev/null"],
            'command line: data_dir "/dev/null" is not a directory',
            id="a file as data directory",
        ),
        pytest.param(
            [*SERVER, "-bootstrap", "-bootstrap-expect=3"],
            "command line: 'bootstrap_expect > 0' and 'bootstrap = true' are mutually exclusive",
            id="two ways to bootstrap",
        ),
        pytest.param(
            ["-data-dir=/x", "-bootstrap-expect=3"],
            "command line: 'bootstrap_expect > 0' requires 'server = true'",
            id="bootstrap_expect on a client",
        ),
        pytest.param(
            ["-data-dir=/x", "-bootstrap"],
            "command line: 'bootstrap = true' requires 'server = true'",
            id="bootstrap on a client",
        ),
        pytest.param(
            ["-dev", "-bootstrap-expect=3"],
            "command line: 'bootstrap_expect' not allowed in dev mode",
            id="bootstrap_expect in development mode",
        ),
        pytest.param(
            [*SERVER, "-bootstrap-expect=-1"],
            "command line: bootstrap_expect cannot be -1. Must be greater than or equal to zero",
            id="negative number of servers",
        ),
        pytest.param(
            [*SERVER, "-ui", "-ui-dir=x"],
            "command line: ui_config.enabled (-ui) and ui_config.dir (-ui-dir) cannot be set"
            " together; the first serves the built-in files",
            id="two UIs",
        ),
        pytest.param(
            ["-dev", "-ui-content-path=/v1/"],
            "command line: ui_config.content_path cannot have 'v[0-9]/'. received: \"/v1/\"",
            id="UI over the API",
        ),
        pytest.param(
            ["-dev", "-ui-content-path=v1"],
            "command line: ui_config.content_path cannot have 'v[0-9]/'. received: \"v1\"",
            id="UI over the API without slashes",
        ),
        pytest.param(
            ["-dev", "-ui-content-path=/"],
            "command line: ui_config.content_path cannot be /: the HTTP API uses that path",
            id="UI at the top",
        ),
        pytest.param(
            ["-dev", "-ui-content-path=/a b/"],
            "command line: ui_config.content_path can only contain letters, digits, -, _ and /.",
            id="UI path",
        ),
        pytest.param(
            ["-dev", "-datacenter=a b"],
            "command line: datacenter cannot be 'a b'. Please use only [a-z0-9-_].",
            id="datacenter",
        ),
        pytest.param(
            ["-dev", "-node= "], "command line: node_name cannot be empty", id="node name"
        ),
        pytest.param(
            ["-dev", "-node-id=x"], "command line: node_id: 'x' is not a UUID", id="node id"
        ),
        pytest.param(
            ["-dev", "-bind=x"], "command line: bind_addr: invalid ip address: x", id="bind"
        ),
        pytest.param(
            ["-dev", "-bind=127.0.0.1 127.0.0.2"],
            "command line: bind_addr must be one address, not 2: 127.0.0.1 127.0.0.2",
            id="two bind addresses",
        ),
        pytest.param(
            ["-dev", "-bind=unix:///x"],
            "command line: bind_addr cannot be a unix socket",
            id="bind to a socket",
        ),
        pytest.param(
            ["-dev", "-bind={{ Nothing }}"],
            'command line: bind_addr: template {{ Nothing }}: the function "Nothing" is not',
            id="bad template",
        ),
        pytest.param(
            ["-dev", '-bind={{ GetInterfaceIP "x" }}'],
            'command line: bind_addr: {{ GetInterfaceIP "x" }} gives no address',
            id="empty template",
        ),
        pytest.param(
            ["-dev", "-retry-join={{ GetPrivateIP"],
            "command line: retry_join: template {{ GetPrivateIP: it ends too early",
            id="bad template to join",
        ),
        pytest.param(
            ["-dev", "-client=localhost"],
            "command line: client_addr: invalid ip address: localhost",
            id="client",
        ),
        pytest.param(
            ["-dev", "-advertise=0.0.0.0"],
            "command line: Advertise address cannot be 0.0.0.0, :: or [::]",
            id="advertise",
        ),
        pytest.param(
            ["-dev", "-advertise-wan=::"],
            "command line: Advertise WAN address cannot be 0.0.0.0, :: or [::]",
            id="advertise to the WAN",
        ),
        pytest.param(
            ["-dev", "-http-port=8600"],
            "command line: ports.http: 127.0.0.1:8600 is already used by dns",
            id="one port twice",
        ),
        pytest.param(
            ["-dev", "-server-port=0"],
            "command line: ports.server cannot be disabled",
            id="server port off",
        ),
        pytest.param(
            ["-dev", "-encrypt=!"],
            "command line: encrypt: the key is not base64",
            id="key not base64",
        ),
        pytest.param(
            ["-dev", "-encrypt=YWJj"],
            "command line: encrypt: the key has 3 bytes, not 16, 24 or 32",
            id="short key",
        ),
        pytest.param(
            ["-dev", "-check_output_max_size=0"],
            "command line: check_output_max_size cannot be 0. Must be at least 1",
            id="no output",
        ),
        pytest.param(
            ["-dev", "-allow-write-http-from=10.0.0.1"],
            "command line: http_config.allow_write_http_from: invalid cidr: 10.0.0.1",
            id="network",
        ),
        pytest.param(
            ["-dev", "-alt-domain=node.x"],
            "command line: alt_domain cannot start with {service,connect,node,query,addr,dc1}",
            id="second domain",
        ),
        pytest.param(
            ["-dev", "-node-meta=a b:c"],
            "command line: node_meta invalid: Couldn't load metadata pair ('a b', 'c'): Key",
            id="metadata",
        ),
    ],
)
def test_rules_about_flags(arguments: list[str], message: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load(*arguments)
    assert str(caught.value).startswith(message)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        pytest.param(
            "performance { raft_multiplier = 11 }",
            "raft_multiplier cannot be 11. Must be between 1 and 10",
            id="raft multiplier",
        ),
        pytest.param(
            "protocol = 9",
            "Protocol version '9' too high. Must be in range: [2, 3]",
            id="protocol of the future",
        ),
        pytest.param(
            "protocol = 1",
            "Protocol version '1' too low. Must be in range: [2, 3]",
            id="protocol of the past",
        ),
        pytest.param(
            'reconnect_timeout = "-1h"', "reconnect_timeout cannot be negative", id="reconnect"
        ),
        pytest.param(
            'server = true advertise_reconnect_timeout = "1m"',
            "advertise_reconnect_timeout can only be used on a client",
            id="advertised reconnect",
        ),
        pytest.param(
            "autopilot { max_trailing_logs = -1 }",
            "max_trailing_logs cannot be -1. Must be greater than or equal to zero",
            id="autopilot",
        ),
        pytest.param(
            "dns_config { udp_answer_limit = -1 }",
            "dns_config.udp_answer_limit cannot be -1",
            id="dns",
        ),
        pytest.param(
            'acl { default_policy = "x" }',
            "acl.default_policy: 'x' is not one of allow, deny",
            id="policy",
        ),
        pytest.param('tls_min_version = "tls9"', "tls_min_version: 'tls9' is not one of", id="tls"),
        pytest.param(
            'enable_syslog = true syslog_facility = "x"',
            "syslog_facility: 'X' is not one of",
            id="syslog",
        ),
        pytest.param(
            'unix_sockets { mode = "9" }', "unix_sockets.mode: '9' is not octal", id="socket mode"
        ),
        pytest.param(
            "verify_incoming_https = true",
            "verify_incoming_https needs ca_file or ca_path",
            id="authority",
        ),
        pytest.param(
            'default_query_time = "-1s"',
            "default_query_time cannot be negative",
            id="negative time",
        ),
        pytest.param(
            'advertise_addr_ipv4 = "::1"',
            "advertise_addr_ipv4: ::1 is not an IPv4 address",
            id="family",
        ),
        pytest.param(
            'addresses { dns = "unix:///x" }',
            "addresses.dns: invalid ip address: unix:///x",
            id="DNS on a socket",
        ),
    ],
)
def test_rules_about_keys(text: str, reason: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load_hcl(text)
    assert reason in str(caught.value)
    assert str(caught.value).startswith("-hcl:1: ")


@pytest.mark.parametrize(
    ("interfaces", "reason", "flags"),
    [
        pytest.param((), "No private IPv4 address found.", "", id="none"),
        pytest.param(
            (
                Interface(name="a", address="10.0.0.1"),
                Interface(name="b", address="10.0.0.2", is_default=True),
            ),
            "Multiple private IPv4 addresses found.",
            " Add one of these flags: -bind=10.0.0.2 (b, has the default route), "
            "-bind=10.0.0.1 (a)",
            id="two",
        ),
    ],
)
def test_a_wildcard_needs_one_private_address(
    interfaces: tuple[Interface, ...], reason: str, flags: str
) -> None:
    with pytest.raises(ConfigError) as caught:
        load("-data-dir=/x", host=HostFacts("box", interfaces))
    assert (
        str(caught.value) == f"{reason} Please configure one with 'bind' and/or 'advertise'.{flags}"
    )
    config = load("-data-dir=/x", "-advertise=10.0.0.9", host=HostFacts("box", interfaces)).config
    assert config.advertise_addr == "10.0.0.9"


@pytest.mark.parametrize(
    ("addresses", "expected"),
    [
        pytest.param(["169.254.3.4"], "169.254.3.4", id="link-local"),
        pytest.param(["192.0.2.7"], "192.0.2.7", id="test network"),
        pytest.param(["169.254.3.4", "10.0.0.1"], "10.0.0.1", id="a private one wins"),
    ],
)
def test_an_agent_finds_its_only_address(addresses: list[str], expected: str) -> None:
    interfaces = [Interface(name="eth0", address=address) for address in addresses]
    loaded = load("-data-dir=/nowhere", host=HostFacts("box", interfaces))
    assert loaded.config.advertise_addr == expected


@pytest.mark.parametrize(
    ("others", "expected"),
    [
        pytest.param([], "10.0.0.1", id="alone"),
        pytest.param([("docker0", "172.17.0.1", ("up",))], "10.0.0.1", id="beside an idle bridge"),
        pytest.param([("wlan0", "10.0.1.1", ("up", "running"))], "10.0.1.1", id="a carrier wins"),
    ],
)
def test_an_agent_starts_before_its_interface_has_a_carrier(
    others: list[tuple[str, str, tuple[str, ...]]], expected: str
) -> None:
    interfaces = [
        Interface(name="down0", address="10.9.0.1", flags=()),
        Interface(name="eth0", address="10.0.0.1", flags=("up",), is_default=bool(others)),
        *(Interface(name=name, address=address, flags=flags) for name, address, flags in others),
    ]
    loaded = load("-data-dir=/nowhere", host=HostFacts("box", interfaces))
    assert loaded.config.advertise_addr == expected


@pytest.mark.parametrize("log", ["raft/raft.db", "raft/wal/wal-meta.db"])
def test_the_data_of_a_consul_server_is_never_ignored(tmp_path: Path, log: str) -> None:
    arguments = [f"-data-dir={tmp_path}"]
    for name in ("node-id", "checkpoint-signature", "serf/local.snapshot", "services/0a1b"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    load(*arguments)  # the data of a Consul client is accepted
    (tmp_path / log).parent.mkdir(parents=True)
    (tmp_path / log).touch()
    with pytest.raises(ConfigError, match=f"{tmp_path} belongs to a Consul server: set server"):
        load(*arguments)
    load("-server", *arguments)  # moves it
    (tmp_path / "layout-5").touch()
    with pytest.raises(ConfigError, match="Consul server, and has files of this program"):
        load("-server", *arguments)
    load("-dev", f"-data-dir={tmp_path}")  # stores nothing there
    (tmp_path / "store").mkdir()
    load(*arguments)  # has already been running beside the old data


# -- values derived from other keys


@pytest.mark.parametrize(
    ("text", "path", "value"),
    [
        pytest.param(
            "enable_script_checks = true", "enable_local_script_checks", True, id="scripts"
        ),
        pytest.param(
            'datacenter = "EU"', "primary_datacenter", "eu", id="datacenter in small letters"
        ),
        pytest.param(
            'advertise_addr = "10.0.0.7"',
            "tagged_addresses",
            {"lan": "10.0.0.7", "lan_ipv4": "10.0.0.7", "wan": "10.0.0.7", "wan_ipv4": "10.0.0.7"},
            id="tagged addresses",
        ),
        pytest.param(
            'advertise_addr_wan = "::7"',
            "advertise_addr_wan_ipv6",
            "::7",
            id="family of the WAN address",
        ),
        pytest.param(
            'advertise_addr_ipv6 = "::8"',
            "advertise_addr_wan_ipv6",
            "::8",
            id="the LAN key for the WAN",
        ),
        pytest.param('bind_addr = "{{ GetPrivateIP }}"', "serf_lan", "10.0.0.5", id="template"),
        pytest.param(
            'advertise_addr_wan_ipv4 = "{{ GetPrivateIP }}"',
            "advertise_addr_wan_ipv4",
            "10.0.0.5",
            id="template for one family",
        ),
        pytest.param(
            'client_addr = "10.0.0.5 {{ GetPrivateIPs }}"',
            "client_addr",
            "10.0.0.5",
            id="an address that a template repeats",
        ),
        pytest.param(
            'recursors = ["8.8.8.8", "::1", "9.9.9.9:54"]',
            "recursors",
            ("8.8.8.8:53", "[::1]:53", "9.9.9.9:54"),
            id="port of recursors",
        ),
        pytest.param(
            "limits { kv_max_value_size = 600000 }",
            "limits.txn_max_req_len",
            600000,
            id="transactions hold a value",
        ),
        pytest.param('acl_down_policy = "deny"', "acl.down_policy", "deny", id="former name"),
        pytest.param(
            'acl_token = "old" acl { tokens { default = "new" } }',
            "acl.tokens.default",
            "new",
            id="the new name wins",
        ),
        pytest.param('acl_ttl = "5s"', "acl.token_ttl_ns", 5 * SECOND, id="former duration"),
        pytest.param(
            'acl_replication_token = "x"',
            "acl.enable_token_replication",
            True,
            id="former token implies replication",
        ),
        pytest.param(
            'dns_config { service_ttl { "*" = "5s" } }',
            "dns_config.service_ttl_ns",
            {"*": 5 * SECOND},
            id="map of durations",
        ),
        pytest.param('ae_interval = "1s"', "ae_interval_ns", 60 * SECOND, id="constants stay"),
        pytest.param('reconnect_timeout = "8h"', "reconnect_timeout_ns", 8 * HOUR, id="duration"),
        pytest.param(
            'addresses { http = "unix:///run/x 127.0.0.1" }',
            "addresses.http",
            "unix:///run/x 127.0.0.1",
            id="socket",
        ),
    ],
)
def test_derived(text: str, path: str, value: Any) -> None:
    found: Any = load_hcl(text).config
    for name in path.split("."):
        found = getattr(found, name)
    assert found == value


def test_a_former_name_turns_access_control_on() -> None:
    config = load_hcl('acl_datacenter = "DC2"').config
    assert (config.acl.enabled, config.primary_datacenter) == (True, "dc2")


def test_expecting_three_servers_is_no_warning() -> None:
    assert not load(*SERVER, "-bootstrap-expect=3").warnings


def test_expecting_one_server_means_bootstrap() -> None:
    loaded = load(*SERVER, "-bootstrap-expect=1")
    assert (loaded.config.bootstrap, loaded.config.bootstrap_expect) == (True, 0)
    assert "this is the same as Bootstrap mode" in loaded.warnings[0]


@pytest.mark.parametrize(
    ("arguments", "warning"),
    [
        pytest.param([*SERVER, "-bootstrap-expect=2"], "bootstrap_expect = 2", id="two servers"),
        pytest.param([*SERVER, "-bootstrap-expect=4"], "bootstrap_expect = 4", id="even number"),
        pytest.param([*SERVER, "-bootstrap"], "bootstrap = true", id="bootstrap"),
        pytest.param(
            ["-dev", "-enable-script-checks"], "enable_script_checks without ACLs", id="scripts"
        ),
        pytest.param(
            ["-dev", "-node=a_b"], "node name 'a_b' may not be found in DNS", id="node name"
        ),
        pytest.param(
            ["-dev", "-grpc-port=1"],
            "command line: without effect: ports.grpc: no gRPC port is opened",
            id="mesh",
        ),
        pytest.param(
            ["-dev", "-segment=x"],
            "command line: without effect: segment: network segments are a feature of Consul",
            id="commercial",
        ),
        pytest.param(
            ["-dev", "-hcl", 'telemetry { prefix_filter = ["x"] }'],
            "telemetry.prefix_filter: 'x' is ignored",
            id="filter",
        ),
        pytest.param(
            ["-dev", "-hcl", 'service { name = "a_b" }'],
            "-hcl:1: service name 'a_b' may not be found in DNS",
            id="service name",
        ),
        pytest.param(
            ["-dev", "-hcl", 'check { name = "x" tcp = "y:1" interval = "10ms" }'],
            "-hcl:1: check 'x': interval 10ms is raised to the minimum of 1s",
            id="interval",
        ),
        pytest.param(
            [
                "-dev",
                "-hcl",
                'service { name = "x" check { ttl = "1s"'
                ' deregister_critical_service_after = "1s" } }',
            ],
            "-hcl:1: check of service 'x': deregister_critical_service_after 1s is raised to the"
            " minimum of 1m0s",
            id="deregistration",
        ),
    ],
)
def test_warnings(arguments: list[str], warning: str) -> None:
    assert any(line.startswith(warning) for line in load(*arguments).warnings)


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        ("limits { kv_max_value_size = 50000000 }", "kv_max_value_size is lowered to 16777216"),
        (
            'log_engine = "etcd" limits { kv_max_value_size = 5000000 }',
            "kv_max_value_size is lowered to 1048576 bytes: one entry of the log holds no more on",
        ),
        ("limits { txn_max_req_len = 50000000 }", "txn_max_req_len is lowered to 23068672 bytes"),
        (
            'service { name = "a" connect { sidecar_service {} } }',
            "without effect: connect.sidecar_service of service 'a'",
        ),
    ],
)
def test_what_is_not_used_as_written_is_named(text: str, warning: str) -> None:
    [line] = set(load_hcl(text).warnings) - set(load_hcl("").warnings)
    assert warning in line


@pytest.mark.parametrize(("mebibytes", "multiplier"), [(3, 1), (10, 4), (16, 5)])
def test_large_values_get_the_time_that_they_need(mebibytes: int, multiplier: int) -> None:
    loaded = load(
        "-data-dir=data",
        "-bind=127.0.0.1",
        "-hcl",
        "server = true performance { raft_multiplier = 1 }"
        f" limits {{ kv_max_value_size = {mebibytes << 20} }}",
    )
    assert loaded.config.limits.kv_max_value_size == mebibytes << 20
    assert loaded.config.performance.raft_multiplier == multiplier
    is_named = any(f"raft_multiplier is raised to {multiplier}" in x for x in loaded.warnings)
    assert is_named == (multiplier > 1)


def test_a_raised_interval_is_used() -> None:
    loaded = load_hcl('check { name = "x" tcp = "y:1" interval = "10ms" }')
    assert loaded.checks == (CheckDefinition(name="x", tcp="y:1", interval_ns=SECOND),)


# -- plugins


class FakePlugins:
    """The contributions of a plugin to loading; the lists include built-in types."""

    def load_errors(self) -> dict[str, ConfigError]:
        return {}

    def validated_settings(self, given: Any) -> dict[str, msgspec.Struct]:
        return {}

    def version_warnings(self) -> list[str]:
        return []

    def unmet_requirements(self) -> list[str]:
        return []

    def selection_warnings(self, selection: Any) -> list[Any]:
        return []

    def service_transforms(self) -> list[Any]:
        return []

    def definition_sources(self) -> list[DefinitionSource]:
        return [DefinitionSource(suffix=".ini", load=lambda path, text: {"node_name": text})]

    def check_types(self) -> list[CheckType]:
        return [
            CheckType(
                key=key,
                type_name=key,
                settings=object,
                create=lambda settings, definition: pytest.fail("not run"),
            )
            for key in ("http", "dns-lookup")
        ]

    def watch_handlers(self) -> list[WatchHandler]:
        return [
            WatchHandler(
                key=key,
                settings=object,
                create=lambda settings, definition: pytest.fail("not called"),
            )
            for key in ("args", "mail")
        ]


def test_plugins_add_formats_checks_and_handlers(tmp_path: Path) -> None:
    write(tmp_path / "a.ini", "from-plugin")
    write(
        tmp_path / "b.json",
        {
            "checks": [
                {"name": "d", "interval": "1s", "DNS-Lookup": {"name": "x"}},
                {"name": "h", "interval": "1s", "http": "http://x"},
            ],
            "watches": [{"type": "nodes", "mail": "me"}, {"type": "nodes", "args": ["x"]}],
        },
    )
    loaded = load("-dev", f"-config-dir={tmp_path}", plugins=FakePlugins())
    assert loaded.config.node_name == "from-plugin"
    assert [(c.plugin_type, c.plugin_settings, c.http) for c in loaded.checks] == [
        ("dns-lookup", {"name": "x"}, ""),
        ("", {}, "http://x"),
    ]
    assert [(w.plugin_handler, w.plugin_settings, w.args) for w in loaded.watches] == [
        ("mail", {"mail": "me"}, ()),
        ("", {}, ("x",)),
    ]


def test_a_plugin_that_hcl_disables_is_known_before_plugins_are_loaded(tmp_path: Path) -> None:
    (tmp_path / "a.hcl").write_text('plugins { disable = ["a"] }')
    (tmp_path / "b.json").write_text('{"plugins": {"disable": ["b"]}}')
    arguments = [f"-config-dir={tmp_path}", "-hcl", 'plugins { disable = ["c"] }']
    assert plugin_selection(parse_agent_flags(arguments)).disable == ("a", "b", "c")
    of_a_plugin = parse_agent_flags([*arguments, "-config-format=yaml"])
    assert plugin_selection(of_a_plugin).disable == ("c",)


class Limits(msgspec.Struct, frozen=True):
    count: int = 3


class Limited:
    @hookimpl
    def registry_settings(self) -> type[msgspec.Struct]:
        return Limits


def test_wrong_settings_name_file_line_plugin_and_key(tmp_path: Path) -> None:
    plugins = Plugins()
    plugins.add("limits", Limited())
    text = '{"plugins": {"settings": {"limits": {\n"count": "many"}}}}'
    write(tmp_path / "a.json", text)
    with pytest.raises(ConfigError) as caught:
        load("-dev", f"-config-dir={tmp_path}", plugins=plugins)
    reason = "plugins.settings.limits.count: Expected `int`, got `str`"
    assert str(caught.value) == f"{tmp_path}/a.json:2: {reason}"


# -- validate


AGENT = {"data_dir": "/nowhere", "bind_addr": "127.0.0.1"}


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        pytest.param(AGENT, "", id="an agent"),
        pytest.param({}, "data_dir cannot be empty", id="nothing"),
        pytest.param("", "empty; ", id="an empty file"),
        pytest.param("{", "a.json:1:2: invalid JSON", id="bad JSON"),
        pytest.param(
            {"no_such_option": 1}, "a.json:1: invalid config key no_such_option", id="unknown key"
        ),
        pytest.param({"bind_addr": "127.0.0.1"}, "data_dir cannot be empty", id="a rule"),
        pytest.param({"service": {"name": "x"}}, "", id="definitions only"),
        pytest.param(
            {"check": {"name": "x", "args": ["true"], "interval": "1s"}}, "", id="a script only"
        ),
        pytest.param(
            {**AGENT, "check": {"name": "x", "args": ["true"], "interval": "1s"}},
            "Scripts are disabled on this agent",
            id="a script that the agent refuses",
        ),
        pytest.param(
            {**AGENT, "check": {"x": 1}},
            "a.json:1: invalid config key check.x",
            id="a definition's shape",
        ),
        pytest.param(
            {"service": {"name": "x", "check": {"http": "y"}}},
            "a.json:1: service: Invalid check: Interval must be > 0",
            id="an incomplete check",
        ),
        pytest.param(
            {"check": {"name": "x", "ttl": "1s", "service_id": "web"}},
            'ServiceID "web" does not exist',
            id="a check of an unknown service",
        ),
        pytest.param(
            {"watches": [{"type": "nodes"}]},
            "the watch has no handler",
            id="a watch without a handler",
        ),
        pytest.param({"watches": [{"type": "x"}]}, "unknown watch type 'x'", id="watch type"),
        pytest.param(
            {
                "watches": [
                    {
                        "type": "nodes",
                        "handler_type": "http",
                        "http_handler_config": {"path": "/hook"},
                    }
                ]
            },
            "http_handler_config.path: '/hook' is not an HTTP URL",
            id="URL of a watch",
        ),
        pytest.param({**AGENT, "log_level": "loud"}, "Invalid log level: loud", id="log level"),
        pytest.param(
            {**AGENT, "server": True, "storage_engine": "x"}, "no storage engine 'x'", id="engine"
        ),
        pytest.param(
            {**AGENT, "plugins": {"settings": {"x": {}}}}, "there is no plugin 'x'", id="plugin"
        ),
        pytest.param(
            {**AGENT, "domain": "a..b"}, "domain: 'a..b' is not a domain name", id="domain"
        ),
        pytest.param(
            {**AGENT, "http_config": {"response_headers": {"a b": "c"}}},
            "'a b' is not a header name",
            id="header",
        ),
        pytest.param(
            {**AGENT, "cert_file": "/none", "key_file": "/none"},
            "cert_file: cannot read /none: no such file or directory",
            id="certificate",
        ),
        pytest.param(
            {**AGENT, "http_config": {"response_headers": {"Content-Length": "3"}}},
            "Content-Length differs in each response",
            id="framing header",
        ),
        pytest.param(
            {**AGENT, "http_config": {"response_headers": {"X-A": "a\r\nb"}}},
            "the value of X-A holds a control character",
            id="header value",
        ),
        pytest.param(
            {**AGENT, "recursors": ["8.8.8.8", "8.8.8.8:x"]},
            "recursors: '8.8.8.8:x' is not an address with a port",
            id="recursor",
        ),
        pytest.param(
            {**AGENT, "ca_file": "/none"}, "ca_file: cannot read /none", id="authorities for checks"
        ),
        pytest.param(
            {**AGENT, "tls_cipher_suites": "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_NONE"},
            "unknown cipher suite 'TLS_NONE'",
            id="cipher suite",
        ),
        pytest.param(
            {**AGENT, "server": True, "bind_addr": "192.0.2.1"},
            "bind_addr: cannot listen on 192.0.2.1: no interface of this host has that address",
            id="address for the cluster",
        ),
        pytest.param(
            {**AGENT, "client_addr": "127.0.0.1 192.0.2.1"},
            "client_addr: cannot listen on 192.0.2.1",
            id="address for clients",
        ),
        pytest.param(
            {**AGENT, "addresses": {"http": "unix:///none/a.sock"}},
            "addresses.http: cannot listen on unix:///none/a.sock: there is no directory /none",
            id="directory of a socket",
        ),
        pytest.param(
            {**AGENT, "addresses": {"http": "unix:///etc/passwd"}},
            "a file that is not a socket exists there",
            id="file instead of a socket",
        ),
        pytest.param(
            {**AGENT, "addresses": {"http": f"unix:///tmp/{'x' * 108}"}},
            "the path is longer than 107 bytes",
            id="path of a socket",
        ),
        pytest.param(
            {
                **AGENT,
                "addresses": {"http": "unix:///tmp/none.sock"},
                "unix_sockets": {"user": "no-such-user"},
            },
            "unix_sockets.user: no user 'no-such-user'",
            id="user of a socket",
        ),
        pytest.param(
            {
                **AGENT,
                "addresses": {"http": "unix:///tmp/none.sock"},
                "unix_sockets": {"group": "no-such-group"},
            },
            "unix_sockets.group: no group 'no-such-group'",
            id="group of a socket",
        ),
        pytest.param(
            {**AGENT, "log_file": "/dev/null/below/a.log"},
            "log_file: cannot write /dev/null/below/a.log: Not a directory",
            id="log file",
        ),
        pytest.param({**AGENT, "log_file": "x" * 300}, "File name too long", id="long name"),
        pytest.param(
            {**AGENT, "pid_file": "/none/a.pid"},
            "pid_file: cannot write /none/a.pid: there is no directory /none",
            id="directory of the pid file",
        ),
        pytest.param(
            {**AGENT, "pid_file": "/tmp"}, "cannot write /tmp: it is a directory", id="pid file"
        ),
        pytest.param(
            {**AGENT, "ui_dir": "/none/ui"},
            "dir: there is no directory /none/ui",
            id="directory of the web UI",
        ),
        pytest.param(
            {**AGENT, "data_dir": "/dev/null/below"},
            "cannot create the data directory /dev/null/below: Not a directory",
            id="data directory",
        ),
    ],
)
def test_validate_and_the_agent_agree(tmp_path: Path, content: Any, reason: str) -> None:
    file = write(tmp_path / "a.json", content)
    failing = (KeyStatus.FAILS, KeyStatus.FAILS_HERE)
    found = [each for each in validate_paths([file]).findings if each.verdict in failing]
    outcomes = ["; ".join(f"{each.place}: {each.reason}" for each in found)]
    only_definitions = content and set(content) <= {"service", "check", "watches"}
    more = ["-dev", "-enable-local-script-checks"] if only_definitions else []
    flags = parse_agent_flags([*more, f"-config-file={file}"])
    try:
        prepare(flags, load_plugins(flags, builtins.load()))
    except ConfigError as error:
        outcomes.append(str(error))
    else:
        outcomes.append("")
    assert all(reason in outcome if reason else not outcome for outcome in outcomes), outcomes


def test_the_examples_of_the_repository_are_valid() -> None:
    findings, errors = validate_paths(sorted(Path(__file__).parents[3].glob("config.d/[0-9]*")))
    assert len([each for each in findings if each.subject.startswith("service ")]) == 2
    assert errors.found == []


def test_all_errors_in_all_files_are_reported_at_once(tmp_path: Path) -> None:
    write(tmp_path / "a.json", '{"ports": {\n"htp": 1,\n"http": "x"},\n"service": {"port": "80"}}')
    write(tmp_path / "b.json", '{"nope": 1}')
    write(tmp_path / "c.hcl", 'ui_content_path = "/v1/"\nprotocol = 9\ncheck { ttl = "1" }')
    write(tmp_path / "d.json", {"node_name": "x"})
    with pytest.raises(ConfigError) as caught:
        load("-dev", f"-config-dir={tmp_path}", "-dns-port=70000")
    found = [str(error).removeprefix(f"{tmp_path}/") for error in caught.value.errors]
    assert [text.partition(": ")[::2] for text in found] == [
        ("a.json:2", "invalid config key ports.htp; did you mean ports.http?"),
        ("a.json:3", "ports.http must be a number, not a string; write it without quotes"),
        ("b.json:1", "invalid config key nope"),
        ("command line", "ports.dns: invalid port 70000"),
        ("c.hcl:1", "ui_content_path cannot have 'v[0-9]/'. received: \"/v1/\""),
        ("c.hcl:2", "Protocol version '9' too high. Must be in range: [2, 3]"),
        ("a.json:4", "service.port must be a number, not a string; write it without quotes"),
        ("c.hcl:3", 'check.ttl needs a unit; write "1s" for seconds'),
    ]


def test_unsupported_keys_are_reported_with_other_errors() -> None:
    text = "verify_outgoing = true protocol = 9 plugins { settings { x {} } }"
    with pytest.raises(ConfigError) as caught:
        load("-dev", "-hcl", text, plugins=Plugins())
    assert {error.field for error in caught.value.errors} == {
        "verify_outgoing",
        "protocol",
        "plugins.settings",
    }


def test_all_wrong_addresses_are_reported_at_once() -> None:
    addresses = 'bind_addr = "x" client_addr = "y" addresses { dns = "z" } ui_content_path = "/v1/"'
    with pytest.raises(ConfigError) as caught:
        load("-data-dir=/x", "-bootstrap", "-hcl", addresses, host=HostFacts("box"))
    assert [error.field for error in caught.value.errors] == [
        "bind_addr",
        "client_addr",
        "addresses.dns",
        "bootstrap",
        "ui_content_path",
    ]


def test_an_unreadable_file_does_not_hide_errors_in_others(tmp_path: Path) -> None:
    write(tmp_path / "a.json", "{")
    write(tmp_path / "b.json", {"nope": 1})
    with pytest.raises(ConfigError) as caught:
        load(f"-config-dir={tmp_path}")  # data_dir may be in the unreadable file
    assert [error.file for error in caught.value.errors] == [
        f"{tmp_path}/a.json:1:2",
        f"{tmp_path}/b.json:1",
    ]


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        pytest.param([*SERVER, "-bootstrap", "-bootstrap-expect=1"], (True, 0), id="both"),
        pytest.param(["-dev", "-bootstrap-expect=1"], (True, 0), id="dev"),
        pytest.param(["-dev", "-node="], (False, 0), id="empty name"),
    ],
)
def test_redundant_flags_are_accepted(arguments: list[str], expected: tuple[bool, int]) -> None:
    config = load(*arguments).config
    assert (config.bootstrap, config.bootstrap_expect, config.node_name) == (*expected, "box")


@pytest.mark.parametrize(
    ("flag", "reason"),
    [
        pytest.param("-bind=", "command line: bind_addr cannot be empty", id="bind"),
        pytest.param("-advertise= ", "command line: advertise_addr cannot be empty", id="spaces"),
        pytest.param("-config-dir=", "the path is empty", id="directory"),
        pytest.param("-config-file=", "the path is empty", id="file"),
    ],
)
def test_some_flags_reject_an_empty_value(flag: str, reason: str) -> None:
    with pytest.raises(ConfigError, match=reason):
        load("-dev", flag)


def test_which_files_of_a_directory_are_read(tmp_path: Path) -> None:
    write(tmp_path / "a.json", "")  # an empty file is ignored
    write(tmp_path / "b.txt", {"node_name": "not read"})
    (tmp_path / ".#a.json").symlink_to("me@host.1")  # an editor's lock file
    (tmp_path / ".#b.json").write_text("me@host.1")  # the same, where links are not possible
    (tmp_path / "._a.json").write_bytes(b"\0\5\26\7Mac OS X\xb0")  # from tar on macOS
    assert load("-dev", f"-config-dir={tmp_path}").config.node_name == "box"
    (tmp_path / "c.json").symlink_to("/nowhere/c.json")
    with pytest.raises(ConfigError, match=r"c\.json: broken symbolic link to /nowhere/c\.json"):
        load("-dev", f"-config-dir={tmp_path}")


# -- random input

json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=8),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8), inner, max_size=3)
    ),
    max_leaves=8,
)
known_keys = st.sampled_from(
    [
        "service",
        "services",
        "check",
        "watches",
        "ports",
        "node_meta",
        "max_query_time",
        "acl",
        "bind_addr",
        "data_dir",
        "node_name",
        "recursors",
        "encrypt",
        "segments",
        "connect",
        "client_addr",
        "node_id",
    ]
)


def load_bytes(directory: Path, name: str, content: bytes) -> None:
    """Load the file: it must succeed or raise an error of one line."""
    (directory / name).write_bytes(content)
    flags = AgentFlags(values={}, dev=True, paths=(str(directory / name),))
    with contextlib.suppress(ConfigError):
        load_flags(flags, host=HOST)
    assert all("\n" not in str(each) for each in validate_paths([directory / name]).errors.found)


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], deadline=None)
@given(content=st.binary(max_size=80), name=st.sampled_from(["a.json", "a.hcl"]))
@pytest.mark.slow
def test_random_bytes_are_read_or_rejected(tmp_path: Path, content: bytes, name: str) -> None:
    load_bytes(tmp_path, name, content)


def test_a_key_with_a_line_break_does_not_break_the_message(tmp_path: Path) -> None:
    file = write(tmp_path / "a.json", {"ports": {"a\nb": 1}})
    with pytest.raises(ConfigError) as caught:
        load("-dev", f"-config-file={file}")
    assert str(caught.value) == f"{file}:1: invalid config key ports.a\\nb"


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], deadline=None)
@given(content=st.dictionaries(known_keys, json_values, max_size=4))
@pytest.mark.slow
def test_random_values_are_read_or_rejected(tmp_path: Path, content: dict[str, Any]) -> None:
    load_bytes(tmp_path, "a.json", json.dumps(content).encode(errors="surrogatepass"))


def test_the_whole_configuration_can_be_shown() -> None:
    """`/v1/agent/self` returns it as JSON."""
    shown = msgspec.json.decode(msgspec.json.encode(load("-dev").config))
    assert shown["ports"]["http"] == 8500


@pytest.mark.parametrize("key", ["advertise_addr", "advertise_addr_wan", "serf_lan"])
def test_a_template_without_a_result_leaves_its_key_unset(key: str) -> None:
    loaded = load_hcl(key + ' = "{{ GetPublicIP }}"')
    assert getattr(loaded.config, key) == "127.0.0.1"
    assert key + ": {{ GetPublicIP }} gives no address on this machine" in loaded.warnings
