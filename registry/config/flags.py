"""The flags of `registry agent`. One table defines parsing, help texts and the keys they set.

Flags are the last source of configuration and are validated like a file.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec

from registry.config.key_table import KEYS
from registry.config.merge import merged, nested
from registry.runtime import start_state
from registry.values.text.durations import parse_duration
from registry.values.text.goflags import Flag, FlagError, boolean, help_text, integer, parse_flags

#: The name of this source in errors.
COMMAND_LINE = "command line"


class AgentFlag(NamedTuple):
    flag: Flag
    key: str  # "" for flags that are not configuration


class AgentFlags(msgspec.Struct, frozen=True, kw_only=True):
    """The parsed command line. `values` are keys, as in a configuration file."""

    values: dict[str, Any]
    dev: bool = False
    paths: tuple[str, ...] = ()  # -config-file and -config-dir, in the given order
    config_format: str = ""
    fragments: tuple[str, ...] = ()  # -hcl
    plugin_dirs: tuple[str, ...] = ()


def duration_text(value: str) -> str:
    """Validate a duration and return its text; durations stay text until all sources are merged."""
    parse_duration(value)
    return value


def key_value(value: str) -> tuple[str, str]:
    key, colon, rest = value.partition(":")
    if not colon:
        raise ValueError("must be key:value")
    return key, rest


#: How a flag is parsed, by the kind of its key.
_PARSING: dict[str, dict[str, Any]] = {
    "string": {},
    "bool": {"convert": boolean},
    "int": {"convert": integer, "metavar": "int"},
    "duration": {"convert": duration_text, "metavar": "duration"},
    "strings": {"repeat": True},
    "map": {"convert": key_value, "repeat": True, "metavar": "key:value"},
}
_PATHS: dict[str, Any] = {"repeat": True, "metavar": "path", "into": "config-paths"}


def _flag(name: str, about: str, path: str = "", **details: Any) -> AgentFlag:
    """Return a flag that sets the key `path`, which defaults to the flag's own name."""
    key = KEYS[path] if path else KEYS.get(name.replace("-", "_"))
    if key is None:
        return AgentFlag(Flag(name, about, **details), "")
    return AgentFlag(Flag(name, about, **_PARSING[key.kind], **details), key.path)


AGENT_FLAGS = (
    _flag(
        "advertise",
        "Address to advertise to other members; may be a template. Default: the bind address.",
        "advertise_addr",
    ),
    _flag(
        "advertise-wan",
        "Address to advertise to other datacenters. Default: that of -advertise.",
        "advertise_addr_wan",
    ),
    _flag(
        "allow-write-http-from",
        "Network (CIDR) allowed to make write requests; repeatable. Default: any.",
        "http_config.allow_write_http_from",
    ),
    _flag("alt-domain", "Second DNS domain to answer for."),
    _flag(
        "auto-reload-config",
        "Also reload when a certificate changes. With =false, no edit causes a reload.",
    ),
    _flag(
        "bind",
        "Address for cluster traffic: one IP or a template. Default: 0.0.0.0.",
        "bind_addr",
    ),
    _flag("bootstrap", "Start a cluster alone, unless a join address leads to one."),
    _flag("bootstrap-expect", "Number of servers to wait for before the first election."),
    _flag("check_output_max_size", "Maximum bytes of check output to keep. Default: 4096."),
    _flag(
        "client",
        "Addresses for HTTP, HTTPS and DNS, separated by spaces. Default: 127.0.0.1.",
        "client_addr",
    ),
    _flag(
        "config-dir",
        "Directory of *.json and *.hcl files to read in name order; repeatable.",
        **_PATHS,
    ),
    _flag("config-file", "Configuration file to read, .json or .hcl; repeatable.", **_PATHS),
    _flag("config-format", "Read every configuration file as this format: json or hcl."),
    _flag(
        "data-dir", "Directory for the state of this agent; required without -dev.", metavar="path"
    ),
    _flag("datacenter", "Datacenter of this agent. Default: dc1."),
    _flag(
        "default-query-time",
        "Wait time of a blocking read that does not set one. Default: 300s.",
    ),
    _flag(
        "dev", "A single server that keeps everything in memory, for development.", convert=boolean
    ),
    _flag(
        "disable-host-node-id",
        "Use a random node id instead of one derived from the host. Default: true.",
    ),
    _flag("disable-keyring-file", "Do not store gossip keys."),
    _flag("dns-port", "DNS port. Default: 8600.", "ports.dns"),
    _flag("domain", "DNS domain to answer for. Default: consul."),
    _flag("enable-local-script-checks", "Allow checks from configuration files to run programs."),
    _flag("enable-script-checks", "Allow checks from files and over HTTP to run programs."),
    _flag("encrypt", "Gossip key: 16, 24 or 32 bytes in base64.", metavar="key"),
    _flag("grpc-port", "gRPC port of the service mesh; accepted and ignored.", "ports.grpc"),
    _flag("grpc-tls-port", "Like -grpc-port, with TLS.", "ports.grpc_tls"),
    _flag("hcl", "A configuration fragment in HCL; repeatable.", repeat=True),
    _flag("http-port", "HTTP port. Default: 8500.", "ports.http"),
    _flag("https-port", "HTTPS port. Default: off.", "ports.https"),
    _flag(
        "join",
        "Like -retry-join, but the first attempt is made during startup.",
        "start_join",
    ),
    _flag("join-wan", "Like -join, for a server of another datacenter.", "start_join_wan"),
    _flag("log-file", "Also write the log to this file.", metavar="path"),
    _flag("log-json", "Write log lines as JSON."),
    _flag("log-level", "TRACE, DEBUG, INFO, WARN or ERR. Default: INFO."),
    _flag("log-rotate-bytes", "Start a new log file at this size."),
    _flag("log-rotate-duration", "Start a new log file after this time. Default: 24h."),
    _flag("log-rotate-max-files", "Number of old log files to keep; 0 keeps all, -1 none."),
    _flag("max-query-time", "Maximum wait time of a blocking read. Default: 600s."),
    _flag("node", "Name of this node. Default: the host name.", "node_name"),
    _flag("node-id", "UUID of this node. Default: generated once, then stored.", metavar="uuid"),
    _flag("node-meta", "key:value metadata of this node; repeatable."),
    _flag("non-voting-server", "Accepted and ignored."),
    _flag("pid-file", "Write the process id to this file.", metavar="path"),
    _flag(
        "plugin-dir",
        "Directory of plugins to load, besides the installed ones; repeatable.",
        repeat=True,
        metavar="path",
    ),
    _flag(
        "primary-gateway",
        "Mesh gateway of the primary datacenter; accepted and ignored.",
        "primary_gateways",
    ),
    _flag("protocol", "Version of the member protocol. Default: 2."),
    _flag("raft-protocol", "Version of the Raft protocol. Default: 3."),
    _flag("read-replica", "Accepted and ignored."),
    _flag("recursor", "DNS server to ask about other domains; repeatable.", "recursors"),
    _flag("rejoin", "Rejoin after a restart even if this node left.", "rejoin_after_leave"),
    _flag(
        "release-dir",
        "With -dev: serve the configuration of applications from this directory, as it is edited.",
        metavar="path",
    ),
    _flag("retry-interval", "Pause between attempts of -retry-join. Default: 30s."),
    _flag("retry-interval-wan", "Pause between attempts of -retry-join-wan. Default: 30s."),
    _flag("retry-join", "Address of an agent to join, retried until it succeeds; repeatable."),
    _flag("retry-join-wan", "Like -retry-join, for a server of another datacenter."),
    _flag("retry-max", "Attempts of -retry-join before the agent exits. Default: no limit."),
    _flag("retry-max-wan", "Like -retry-max, for -retry-join-wan."),
    _flag("segment", "Accepted and ignored."),
    _flag("serf-lan-allowed-cidrs", "Network (CIDR) allowed to gossip; repeatable. Default: any."),
    _flag(
        "serf-lan-bind",
        "Address for gossip in the datacenter. Default: the bind address.",
        "serf_lan",
    ),
    _flag("serf-lan-port", "Port for gossip in the datacenter. Default: 8301.", "ports.serf_lan"),
    _flag(
        "serf-wan-allowed-cidrs",
        "Network (CIDR) allowed to gossip between datacenters; repeatable. Default: any.",
    ),
    _flag(
        "serf-wan-bind",
        "Address for gossip between datacenters. Default: the bind address.",
        "serf_wan",
    ),
    _flag(
        "serf-wan-port",
        "Port for gossip between datacenters; -1 turns it off. Default: 8302.",
        "ports.serf_wan",
    ),
    _flag("server", "Run as a server: store data and take part in elections."),
    _flag(
        "server-port", "Port for calls between servers and agents. Default: 8300.", "ports.server"
    ),
    _flag(
        "storage-engine",
        "Engine of a new store: rocksdict (default), memory (default with -dev), or a plugin's.",
    ),
    _flag("syslog", "Also write the log to syslog.", "enable_syslog"),
    _flag("ui", "Serve the built-in web UI.", "ui_config.enabled"),
    _flag("ui-content-path", "Path of the web UI. Default: /ui/.", "ui_config.content_path"),
    _flag(
        "ui-dir", "Serve the web UI from this directory instead.", "ui_config.dir", metavar="path"
    ),
)


def parse_agent_flags(arguments: Sequence[str]) -> AgentFlags:
    """Parse the arguments after `registry agent`.

    Raises `FlagError`, or `registry.values.text.goflags.HelpWanted`.
    """
    parsed = parse_flags([entry.flag for entry in AGENT_FLAGS], arguments)
    if parsed.arguments:
        raise FlagError(f"unexpected arguments: {' '.join(parsed.arguments)}")
    values: dict[str, Any] = {}
    for flag, key in AGENT_FLAGS:
        if key and flag.name in parsed.given:
            value = parsed[flag.name]
            values = merged(values, nested(key, dict(value) if KEYS[key].kind == "map" else value))
    return AgentFlags(
        values=values,
        dev=parsed["dev"] or False,
        paths=tuple(map(start_state.absolute, parsed["config-paths"])),
        config_format=parsed["config-format"] or "",
        fragments=tuple(parsed["hcl"]),
        plugin_dirs=tuple(map(start_state.absolute, parsed["plugin-dir"])),
    )


def agent_help() -> str:
    """Return the text of `registry agent -h`."""
    return help_text(
        "registry agent [options]",
        [("Options", [entry.flag for entry in AGENT_FLAGS])],
        about="Runs an agent in the foreground until it is interrupted.",
    )
