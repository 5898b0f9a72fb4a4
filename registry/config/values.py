"""The configuration of an agent as typed values: every key with its type and its default.

A new key is declared by one field here; `registry.config.key_table` derives the rest. Structs and
fields are spelled like the keys of a configuration file (`ports.http`, `dns_config.soa.min_ttl`). A
duration is an integer of nanoseconds here, and its name ends in `_ns`.

The `#:` comment of a field is its entry in the reference (`registry docs settings`). If the default
that a user sees is not the field's, the comment ends with it: "Default: the host name."

The values are final: templates in addresses are expanded, `node_name` is never empty, and defaults
that depend on the mode (`leave_on_terminate`, `skip_leave_on_interrupt`) are filled in.
"""

import ipaddress
import math
from typing import Annotated, Any, Literal

from msgspec import Struct, field

from registry import COMPATIBLE_VERSION
from registry.enums import DefaultPolicy, DownPolicy, OpenEnum
from registry.plugins.settings import PluginSelection
from registry.values.catalog import Locality
from registry.values.fields.bounds import Unsigned
from registry.values.health.traffic import stated_locality
from registry.values.kv_versions import KvVersions
from registry.values.sizes.value_room import ValueRoom
from registry.values.text.durations import HOUR, MILLISECOND, MINUTE, SECOND

LimitMode = OpenEnum[Literal["disabled", "permissive", "enforcing"]]

# Markers for the `Annotated` fields below. `key_table.Key` explains each.
RELOADS = ("reloads", True)
SECRET = ("is_secret", True)
NO_KEY = ("use", "none")


def old(*names: str) -> tuple[str, tuple[str, ...]]:
    """Mark a key that files may still set under these former names."""
    return "old_names", names


def flat(name: str) -> tuple[str, str]:
    """Give a key a second name in `DebugConfig` of `/v1/agent/self`.

    On a section, `*` is replaced by the name of each member, as in "DNS*".
    """
    return "flat_name", name


DEFAULT_STORAGE_ENGINE = "rocksdict"


class Tokens(Struct, frozen=True):
    #: On servers: a management token that the leader creates, in place of `registry acl bootstrap`.
    initial_management: Annotated[
        str, old("acl.tokens.master", "acl_master_token"), flat("ACLMasterToken")
    ] = ""
    #: On servers outside the primary datacenter: the token that copies policies, roles and tokens.
    replication: Annotated[
        str, RELOADS, old("acl_replication_token"), flat("ACLReplicationToken")
    ] = ""
    #: A token that may write on this agent and read nodes, also while no server answers.
    agent_recovery: Annotated[
        str,
        RELOADS,
        old("acl.tokens.agent_master", "acl_agent_master_token"),
        flat("ACLAgentMasterToken"),
    ] = ""
    #: The token for requests that have no token of their own.
    default: Annotated[str, RELOADS, old("acl_token"), flat("ACLToken")] = ""
    #: The token with which the agent writes its node to the catalog. Default: `acl.tokens.default`.
    agent: Annotated[str, RELOADS, old("acl_agent_token"), flat("ACLAgentToken")] = ""
    #: The token of DNS queries. Default: `acl.tokens.default`.
    dns: Annotated[str, RELOADS] = ""
    #: The token for services and checks in files that have no token of their own. Default:
    #: `acl.tokens.default`.
    config_file_service_registration: Annotated[str, RELOADS] = ""
    #: The token that plugins use on a client agent, and for requests to other datacenters. Default:
    #: `acl.tokens.agent`.
    plugins: Annotated[str, RELOADS] = ""


class Acl(Struct, frozen=True):
    #: Turns access control on.
    enabled: Annotated[bool, flat("ACLsEnabled")] = False
    #: Outside the primary datacenter: also copy global tokens, not only policies and roles.
    enable_token_replication: Annotated[
        bool, old("enable_acl_replication"), flat("ACLTokenReplication")
    ] = False
    #: How long an agent keeps the permissions of a token. The shortest of the three TTLs applies.
    policy_ttl_ns: Annotated[int, flat("ACLPolicyTTL")] = 30 * SECOND
    #: Like `acl.policy_ttl`, for tokens that have roles.
    role_ttl_ns: Annotated[int, flat("ACLRoleTTL")] = 0
    #: How long an agent keeps what it knows of a token. The shortest of the three TTLs applies.
    token_ttl_ns: Annotated[int, old("acl_ttl"), flat("ACLTokenTTL")] = 30 * SECOND
    #: What a token may do while it cannot be looked up: "extend-cache", "async-cache", "deny" or
    #: "allow".
    down_policy: Annotated[DownPolicy, old("acl_down_policy"), flat("ACLDownPolicy")] = (
        "extend-cache"
    )
    #: The decision if no rule matches a request: "allow" or "deny".
    default_policy: Annotated[
        DefaultPolicy, old("acl_default_policy"), flat("ACLDefaultPolicy")
    ] = "allow"
    #: Listing the keys below a prefix needs the permission `list`.
    enable_key_list_policy: Annotated[
        bool, old("acl_enable_key_list_policy"), flat("ACLEnableKeyListPolicy")
    ] = False
    #: The agent's own tokens.
    tokens: Annotated[Tokens, SECRET] = Tokens()
    disabled_ttl_ns: Annotated[int, flat("ACLDisabledTTL")] = 120 * SECOND
    #: Store the tokens of `registry acl set-agent-token` in the data directory.
    enable_token_persistence: Annotated[bool, flat("ACLEnableTokenPersistence")] = False

    # Keys that Consul does not have.
    #: "enforce", or "observe" to only record what the rules would deny.
    mode: OpenEnum[Literal["enforce", "observe"]] = "enforce"
    #: Record what each token does, for `registry acl suggest`. The mode "observe" always does.
    record_usage: bool = False

    @property
    def observes(self) -> bool:
        return self.enabled and self.mode == "observe"

    @property
    def is_recording(self) -> bool:
        """Whether the agent records which permissions the tokens use."""
        return self.observes or (self.enabled and self.record_usage)


class Addresses(Struct, frozen=True):
    """Listen addresses, separated by spaces; "" means `client_addr`."""

    #: Addresses for DNS, separated by spaces. Default: `client_addr`.
    dns: str = ""
    #: Addresses for HTTP, or `unix://PATH`. Default: `client_addr`.
    http: str = ""
    #: Addresses for HTTPS, or `unix://PATH`. Default: `client_addr`.
    https: str = ""
    grpc: str = ""


class AutoEncrypt(Struct, frozen=True):
    #: A client agent fetches its certificate from the servers.
    tls: bool = False
    #: Additional DNS names for the certificate of `auto_encrypt.tls`.
    dns_san: Annotated[tuple[str, ...], flat("AutoEncryptDNSSAN")] = ()
    #: Additional IP addresses for the certificate of `auto_encrypt.tls`.
    ip_san: Annotated[tuple[str, ...], flat("AutoEncryptIPSAN")] = ()
    #: A server issues certificates to client agents, and accepts them.
    allow_tls: bool = False


class AuditSink(Struct, frozen=True):
    """A file of the audit log. A limit of 0 means none."""

    #: The sink's name in logs and metrics. Default: the key of this sink.
    name: str = ""
    #: The type of the sink. Only "file" is supported.
    type: str = "file"
    #: The format of the lines. Only "json" is supported.
    format: str = "json"
    #: The file to write. Default: none; it is required.
    path: str = ""
    #: "best-effort", or "enforced": a request runs only after its line is on the disk.
    delivery_guarantee: str = "best-effort"
    #: The permissions of the file: "0600" or "0640".
    mode: str = "0600"
    #: Start a new file at this size; 0: no limit.
    rotate_bytes: Unsigned = 0
    #: Start a new file after this time; "0s": no limit.
    rotate_duration_ns: int = 24 * HOUR
    #: The number of old files to keep; 0: all.
    rotate_max_files: Unsigned = 0


AUDIT_STAGES = ("OperationStart", "OperationComplete")


class AuditFilter(Struct, frozen=True):
    """Excludes the lines of the audit log that match all three lists."""

    #: The type of events to filter. Only "HTTPEvent" is supported.
    type: str = "HTTPEvent"
    #: Paths, such as `/v1/health/*`. Default: none; it is required.
    endpoints: tuple[str, ...] = ()
    #: HTTP methods, or `*`.
    operations: tuple[str, ...] = ("*",)
    #: "OperationStart", "OperationComplete" or `*`.
    stages: tuple[str, ...] = ("*",)


class Audit(Struct, frozen=True):
    #: Turns the audit log on. It needs a sink.
    enabled: bool = False
    #: The files of the audit log, each under a name of your choice.
    sink: dict[str, AuditSink] = field(default_factory=dict)
    #: Filters, each under a name of your choice. A filter excludes the lines that match all three
    #: of its lists.
    filter: dict[str, AuditFilter] = field(default_factory=dict)


class AutopilotConfig(Struct, frozen=True):
    #: Remove dead servers from the Raft configuration.
    cleanup_dead_servers: bool = True
    #: A server is unhealthy after this time without contact to the leader.
    last_contact_threshold_ns: int = 200 * MILLISECOND
    #: A server is unhealthy if it lacks more log entries than this.
    max_trailing_logs: int = 250
    #: A dead server is not removed if fewer servers than this would remain. Default:
    #: `bootstrap_expect`.
    min_quorum: Annotated[Unsigned, RELOADS] = 0
    #: A new server votes after it has been healthy for this time.
    server_stabilization_time_ns: int = 10 * SECOND


class Cache(Struct, frozen=True):
    entry_fetch_max_burst: int = 2
    entry_fetch_rate: float = math.inf  # fetches per second of one entry


class Soa(Struct, frozen=True):
    """The SOA record of the DNS domain. Times are in seconds."""

    #: The field REFRESH, in seconds.
    refresh: Unsigned = 3600
    #: The field RETRY, in seconds.
    retry: Unsigned = 600
    #: The field EXPIRE, in seconds.
    expire: Unsigned = 86400
    #: Seconds for which resolvers keep a negative answer. It is also the record's TTL.
    min_ttl: Unsigned = 0


class DnsConfig(Struct, frozen=True):
    #: Answer from the agent's cache or from any server, so that DNS works without a leader.
    allow_stale: bool = True
    #: The most A or AAAA records in an answer, over UDP and TCP; 0: no limit.
    a_record_limit: int = 0
    #: Do not compress names in answers.
    disable_compression: bool = False
    #: Also set the flag TC if `dns_config.udp_answer_limit` has left records out, so that the
    #: client asks again over TCP. A UDP answer that is cut for its size always has the flag.
    enable_truncate: bool = False
    #: The greatest age of a stale answer.
    max_stale_ns: int = 87600 * HOUR
    #: The TTL of answers about nodes.
    node_ttl_ns: int = 0
    #: Also leave out instances with a warning, not only critical ones.
    only_passing: bool = False
    #: The order in which `recursors` are asked: "sequential" or "random".
    recursor_strategy: str = "sequential"
    #: The time limit for each recursor.
    recursor_timeout_ns: int = 2 * SECOND
    #: The TTL of answers by service. `*` and `prefix*` are allowed; the exact name wins, then the
    #: longest prefix.
    service_ttl_ns: dict[str, int] = field(default_factory=dict)
    #: The most records in a plain UDP answer, besides CNAMEs; never more than 8.
    udp_answer_limit: int = 3
    #: Add a node's metadata as TXT records to the additional section.
    enable_additional_node_meta_txt: Annotated[bool, flat("DNSNodeMetaTXT")] = True
    #: The SOA record of the domain.
    soa: Soa = Soa()
    #: Implies `dns_config.allow_stale`, with `dns_config.cache_max_age` as the limit.
    use_cache: bool = False
    #: With `dns_config.use_cache`: the greatest age of an answer; "0s": `dns_config.max_stale`.
    cache_max_age_ns: int = 0


class Gossip(Struct, frozen=True):
    #: The number of members that get each round of gossip.
    gossip_nodes: int = 3
    #: The time between two rounds of gossip.
    gossip_interval_ns: int = 200 * MILLISECOND
    #: The time between two probes. A shorter one finds failures sooner, with more traffic.
    probe_interval_ns: int = SECOND
    #: The time that a member has to answer a direct probe.
    probe_timeout_ns: int = 500 * MILLISECOND
    #: Scales the time after which a suspect member counts as failed.
    suspicion_mult: int = 4
    #: Scales how often a gossip message is passed on.
    retransmit_mult: int = 4


GOSSIP_WAN = Gossip(
    gossip_interval_ns=500 * MILLISECOND,
    probe_interval_ns=5 * SECOND,
    probe_timeout_ns=3 * SECOND,
    suspicion_mult=6,
)


class HttpConfig(Struct, frozen=True):
    #: Requests for paths with these prefixes get 403. Other routes to the same data are blocked
    #: too: `?recurse` on a parent, `/v1/stream`, `/v1/txn`, prepared queries, the UI and plugins.
    #: Lists of keys omit blocked keys. To hide data, use access control instead, because
    #: `/v1/catalog/node/`, the UI's nodes, DNS and `/v1/snapshot` still show a service whose own
    #: paths are blocked.
    block_endpoints: Annotated[tuple[str, ...], flat("HTTPBlockEndpoints")] = ()
    #: Networks in CIDR form whose requests may write. Default: any.
    allow_write_http_from: Annotated[tuple[str, ...], flat("AllowWriteHTTPFrom")] = ()
    #: More names in `Host` and `Origin` that a port on a loopback address accepts; ".example.com"
    #: includes all subdomains.
    allowed_hosts: Annotated[tuple[str, ...], RELOADS] = ()
    #: Headers to add to every response.
    response_headers: Annotated[dict[str, str], flat("HTTPResponseHeaders")] = field(
        default_factory=dict
    )
    #: Allow `?cached`.
    use_cache: Annotated[bool, flat("HTTPUseCache")] = True
    #: The limit for the request line and all headers; at least 4096. Default: 128 KiB.
    max_header_bytes: Annotated[int, flat("HTTPMaxHeaderBytes")] = 0
    #: The time that a client has to send the request line and all headers.
    read_header_timeout_ns: int = 10 * SECOND
    #: The longest pause between two requests of a connection.
    idle_timeout_ns: int = 120 * SECOND


class RequestLimitsConfig(Struct, frozen=True):
    """Requests per second that one server takes; a negative rate means no limit."""

    #: "disabled"; "permissive" counts and logs what exceeds the rates; "enforcing" also refuses it.
    mode: Annotated[LimitMode, flat("RequestLimitsMode")] = "disabled"
    #: Reads per second; a burst may be ten times as many; -1: no limit.
    read_rate: Annotated[float, flat("RequestLimitsReadRate")] = -1.0
    #: Writes per second; a burst may be ten times as many; -1: no limit.
    write_rate: Annotated[float, flat("RequestLimitsWriteRate")] = -1.0

    @property
    def limits_reads(self) -> bool:
        return self.mode != "disabled" and self.read_rate >= 0


class LimitsConfig(Struct, frozen=True):
    #: The most connections from one address, HTTP and HTTPS together. Further connections get 429.
    http_max_conns_per_client: Annotated[int, RELOADS] = 2048
    #: The time limit for a TLS handshake of the HTTPS API.
    https_handshake_timeout_ns: int = 5 * SECOND
    #: Rate limits for the requests that one server accepts.
    request_limits: Annotated[RequestLimitsConfig, RELOADS] = RequestLimitsConfig()
    #: The time limit for the first bytes on the server port.
    rpc_handshake_timeout_ns: int = 5 * SECOND
    #: The largest burst of calls that `limits.rpc_rate` allows.
    rpc_max_burst: Annotated[int, RELOADS] = 1000
    #: The most connections from one address to the server port.
    rpc_max_conns_per_client: int = 100
    #: Calls per second from this agent to the servers; -1: no limit. On a server it limits the
    #: calls for its own HTTP and DNS clients.
    rpc_rate: Annotated[float, RELOADS, flat("RPCRateLimit")] = -1.0
    #: The largest value in the KV store, in bytes. Set it on every agent. More than 16 MiB (with a
    #: log engine: 1 MiB) is lowered, with a warning.
    kv_max_value_size: Unsigned = 512 * 1024
    #: The largest transaction, in bytes; at least `limits.kv_max_value_size`. More than 22 MiB
    #: (with a log engine: 1,408 KiB) is lowered, with a warning.
    txn_max_req_len: Unsigned = 512 * 1024

    @property
    def value_room(self) -> ValueRoom:
        return ValueRoom.of(self.kv_max_value_size, self.txn_max_req_len)


class Performance(Struct, frozen=True):
    #: How long a leaving server still answers, so that agents can turn to another one.
    leave_drain_time_ns: Annotated[int, flat("LeaveDrainTime")] = 5 * SECOND
    #: Memory for cached HTTP responses, in MiB; 0: each request runs its query.
    response_cache_mb: Annotated[Unsigned, RELOADS] = 32
    #: Memory for the views that serve `?cached`, DNS and watches, in MiB; 0: none are kept.
    view_cache_mb: Unsigned = 128
    #: Scales Raft's timeouts, from 1 to 10. A low value replaces a silent leader sooner; a high
    #: value tolerates slow machines.
    raft_multiplier: int = 5
    #: How long a request waits while there is no leader.
    rpc_hold_timeout_ns: Annotated[int, flat("RPCHoldTimeout")] = 7 * SECOND


class Ports(Struct, frozen=True):
    """The agent's ports. A value of 0 or less disables a listener, if it is optional."""

    #: DNS, over UDP and TCP; -1: off.
    dns: Annotated[int, flat("DNSPort")] = 8600
    #: The HTTP API and the web UI; -1: off.
    http: Annotated[int, flat("HTTPPort")] = 8500
    #: The HTTP API and the web UI over TLS; -1: off.
    https: Annotated[int, flat("HTTPSPort")] = -1
    grpc: Annotated[int, flat("GRPCPort")] = -1
    #: Gossip within the datacenter, over UDP and TCP.
    serf_lan: Annotated[int, flat("SerfPortLAN")] = 8301
    #: Gossip between the servers of all datacenters, over UDP and TCP; -1: off.
    serf_wan: Annotated[int, flat("SerfPortWAN")] = 8302
    #: Calls to a server, and Raft.
    server: Annotated[int, flat("ServerPort")] = 8300


class SecretsConfig(Struct, frozen=True):
    #: On servers: the file with the keys that encrypt the secrets of releases.
    key_file: str = ""
    #: The name of a plugin's key service to use instead of `secrets.key_file`.
    key_service: str = "file"


class Telemetry(Struct, frozen=True):
    #: Leave out the timers `http.METHOD.PATH`, which repeat `api.http`.
    disable_compat_1_9: bool = False
    #: Leave the host name out of the names of gauges.
    disable_hostname: bool = False
    #: `host:port` or `unix://PATH` of DogStatsD.
    dogstatsd_addr: str = ""
    #: Tags for each line that DogStatsD gets.
    dogstatsd_tags: tuple[str, ...] = ()
    #: Add the gauges `host.*`.
    enable_host_metrics: bool = False
    #: Keep the metrics that no rule of `telemetry.prefix_filter` matches.
    filter_default: bool = True
    #: Rules "+prefix" and "-prefix" that keep or drop metrics. The longest one wins.
    prefix_filter: Annotated[tuple[str, ...], RELOADS] = ()
    #: The first part of each metric's name.
    metrics_prefix: str = "consul"
    #: More than "0s" turns `/v1/agent/metrics?format=prometheus` on. `/metrics` needs no setting.
    prometheus_retention_time_ns: int = 0
    #: `host:port` of a statsd server, over UDP.
    statsd_address: str = ""
    #: `host:port` of a statsite server, over TCP.
    statsite_address: str = ""
    circonus_api_app: str = ""
    circonus_api_token: Annotated[str, SECRET] = ""
    circonus_api_url: str = ""
    circonus_broker_id: str = ""
    circonus_broker_select_tag: str = ""
    circonus_check_display_name: str = ""
    circonus_check_force_metric_activation: str = ""
    circonus_check_id: str = ""
    circonus_check_instance_id: str = ""
    circonus_check_search_tag: str = ""
    circonus_check_tags: str = ""
    circonus_submission_interval_ns: int = 10 * SECOND
    circonus_submission_url: str = ""

    @property
    def pushes(self) -> bool:
        """Whether the agent sends its metrics to a statsd server of any kind."""
        return bool(self.statsd_address or self.statsite_address or self.dogstatsd_addr)

    @property
    def exports(self) -> bool:
        return self.pushes or self.prometheus_retention_time_ns > 0


class ListenerTls(Struct, frozen=True):
    #: A file with the trusted certificate authorities.
    ca_file: Annotated[str, RELOADS] = ""
    #: A directory with the trusted certificate authorities.
    ca_path: Annotated[str, RELOADS] = ""
    #: The agent's certificate. It has no effect without `key_file`.
    cert_file: Annotated[str, RELOADS] = ""
    #: The private key for `cert_file`.
    key_file: Annotated[str, RELOADS] = ""
    #: The cipher suites of TLS 1.2, separated by commas. Default: those of the library.
    tls_cipher_suites: Annotated[str, RELOADS] = ""
    #: "TLSv1_2", "TLSv1_3" or "TLS_AUTO". An older version means 1.2, with a warning.
    tls_min_version: Annotated[str, RELOADS] = "TLSv1_2"
    #: Require a certificate from each client.
    verify_incoming: Annotated[bool, RELOADS] = False
    #: Call servers only over TLS.
    verify_outgoing: Annotated[bool, RELOADS] = False

    @property
    def has_authority(self) -> bool:
        return bool(self.ca_file or self.ca_path)


class RpcTls(ListenerTls, frozen=True):
    #: A server's certificate must have the name server.DC.DOMAIN. It implies `verify_outgoing`.
    verify_server_hostname: Annotated[bool, RELOADS] = False


class Tls(Struct, frozen=True):
    """The TLS settings. Each listener inherits from `defaults` what it does not set itself."""

    #: The values for each listener that does not set its own.
    defaults: RpcTls = RpcTls()
    #: The HTTPS API. A key that is not set here has its value in `tls.defaults`.
    https: ListenerTls = ListenerTls()
    #: The server port. A key that is not set here has its value in `tls.defaults`.
    internal_rpc: RpcTls = RpcTls()


#: Former names of the keys in `tls`. They cannot use `old`, because the sections share one class.
OLD_TLS_NAMES = {
    **{f"tls.defaults.{name}": name for name in ListenerTls.__struct_fields__},
    "tls.https.verify_incoming": "verify_incoming_https",
    "tls.internal_rpc.verify_incoming": "verify_incoming_rpc",
    "tls.internal_rpc.verify_server_hostname": "verify_server_hostname",
}


class UiConfig(Struct, frozen=True):
    #: Serve the built-in web UI.
    enabled: Annotated[bool, old("ui"), flat("EnableUI")] = False
    #: Serve the files of this directory instead of the built-in web UI.
    dir: Annotated[str, old("ui_dir"), flat("UIDir")] = ""
    #: The path of the web UI: letters, digits and `-_/`.
    content_path: Annotated[str, old("ui_content_path"), flat("UIContentPath")] = "/ui/"


class UnixSockets(Struct, frozen=True):
    #: The socket's group, by name or id.
    group: str = ""
    #: The socket's permissions, in octal: "0660".
    mode: str = ""
    #: The socket's owner, by name or id.
    user: str = ""


class CoordinateTiming(Struct, frozen=True):
    update_batch_size: int = 128
    update_max_batches: int = 5
    update_period_ns: int = 5 * SECOND


class RaftTiming(Struct, frozen=True):
    """Values before multiplication by `performance.raft_multiplier`."""

    election_timeout_ns: int = SECOND
    heartbeat_timeout_ns: int = SECOND
    leader_lease_timeout_ns: int = 500 * MILLISECOND


class ServerTiming(Struct, frozen=True):
    health_interval_ns: int = 2 * SECOND


class Timing(Struct, frozen=True):
    """Constants (`consul.*`) that files may contain but cannot change."""

    coordinate: Annotated[CoordinateTiming, flat("ConsulCoordinate*")] = CoordinateTiming()
    raft: Annotated[RaftTiming, flat("ConsulRaft*")] = RaftTiming()
    server: Annotated[ServerTiming, flat("ConsulServer*")] = ServerTiming()


class AgentConfig(Struct, frozen=True):
    """The whole configuration, except definitions of services, checks and watches."""

    #: Access control.
    acl: Acl = Acl()
    #: Listen addresses that override `client_addr` for one protocol.
    addresses: Addresses = Addresses()
    #: The address at which other members reach this agent; may be a template. Default: `bind_addr`,
    #: or the machine's private address.
    advertise_addr: Annotated[str, flat("AdvertiseAddrLAN")] = "127.0.0.1"
    #: The node's tagged address `lan_ipv4`. Default: `advertise_addr`, if that is IPv4.
    advertise_addr_ipv4: str = ""
    #: The node's tagged address `lan_ipv6`. Default: `advertise_addr`, if that is IPv6.
    advertise_addr_ipv6: str = ""
    #: The address at which other datacenters reach this agent. Default: `advertise_addr`.
    advertise_addr_wan: Annotated[str, flat("AdvertiseAddrWAN")] = "127.0.0.1"
    #: The node's tagged address `wan_ipv4`. Default: `advertise_addr_wan`, if that is IPv4.
    advertise_addr_wan_ipv4: str = ""
    #: The node's tagged address `wan_ipv6`. Default: `advertise_addr_wan`, if that is IPv6.
    advertise_addr_wan_ipv6: str = ""
    #: On a client agent: other agents remove this node after it has been down for this time,
    #: instead of after their own `reconnect_timeout`. They check every 15 s. Use it for spot
    #: instances.
    advertise_reconnect_timeout_ns: int = 0
    #: Certificates that the servers issue to client agents.
    auto_encrypt: Annotated[AutoEncrypt, flat("AutoEncrypt*")] = AutoEncrypt()
    #: If true, changed certificates are reloaded. Edited configuration files are reloaded unless
    #: this is explicitly false. Default: not set.
    auto_reload_config: Annotated[bool, RELOADS] = False
    #: With `auto_reload_config`: the time from a change to its reload.
    auto_reload_config_coalesce_interval_ns: int = SECOND
    #: A log of all HTTP requests to this agent.
    audit: Audit = Audit()
    #: How the leader adds and removes servers. Values that `registry operator autopilot set-config`
    #: has stored in the cluster win over these.
    autopilot: Annotated[AutopilotConfig, flat("Autopilot*")] = AutopilotConfig()
    #: The address for traffic within the cluster: one IP address, or a template.
    bind_addr: str = "0.0.0.0"
    #: Start a new cluster with this server alone, unless its join addresses lead to a cluster.
    bootstrap: bool = False
    #: The number of servers to wait for before the first election.
    bootstrap_expect: int = 0
    cache: Cache = Cache()
    #: Bytes of a check's output that are kept; at least 1.
    check_output_max_size: int = 4096
    #: How often a check's output is written to the catalog if it keeps changing. About the first
    #: ten changes are written at once. "0s": every change is written at once.
    check_update_interval_ns: int = MINUTE
    #: Addresses or templates for HTTP, HTTPS and DNS, separated by spaces.
    client_addr: str = "127.0.0.1"
    #: Answers to DNS queries.
    dns_config: Annotated[DnsConfig, RELOADS, flat("DNS*")] = DnsConfig()
    #: The domain that DNS answers for.
    domain: Annotated[str, flat("DNSDomain")] = "consul."
    #: A second domain that DNS answers for. It must not start with service, connect, node, query,
    #: addr or the datacenter.
    alt_domain: Annotated[str, flat("DNSAltDomain")] = ""
    #: DNS servers to ask about other domains; may be templates. The default port is 53.
    recursors: Annotated[tuple[str, ...], RELOADS, flat("DNSRecursors")] = ()
    #: The directory for the agent's state. Default: none; it is required without `-dev`.
    data_dir: str = ""
    #: The name of the agent's datacenter: letters, digits, `-` and `_`.
    datacenter: str = "dc1"
    #: How long a blocking read without `?wait` waits.
    default_query_time_ns: int = 300 * SECOND
    disable_anonymous_signature: bool = True
    #: Do not estimate round-trip times, which `?near` and `registry rtt` use.
    disable_coordinates: bool = False
    disable_host_node_id: bool = True
    #: Accept unprintable characters in the paths of requests.
    disable_http_unprintable_char_filter: bool = False
    #: Do not store gossip keys in the data directory.
    disable_keyring_file: bool = False
    #: Do not run the commands of `registry exec`.
    disable_remote_exec: bool = True
    disable_update_check: bool = True
    #: Keep no output of checks, which saves writes.
    discard_check_output: Annotated[bool, RELOADS] = False
    #: Reads of the catalog and of health may be this stale; "0s": they ask the leader.
    discovery_max_stale_ns: int = 0
    #: Checks use the certificate and the authorities of the server port.
    enable_agent_tls_for_checks: bool = False
    #: Open the paths below `/debug/pprof/` without access control.
    enable_debug: bool = False
    #: Checks may run programs, whether they come from files or over HTTP. Callers may also register
    #: the check types of plugins that do not declare `allows_any_caller`.
    enable_script_checks: Annotated[bool, flat("EnableRemoteScriptChecks")] = False
    #: Checks from files may run programs. Default: `enable_script_checks`.
    enable_local_script_checks: bool = False
    #: Also write the log to syslog. While syslog is down, the agent warns once and keeps running.
    enable_syslog: bool = False
    #: The gossip key: 16, 24 or 32 bytes in base64, as `registry keygen` prints it.
    encrypt: Annotated[str, SECRET, flat("EncryptKey")] = ""
    #: Refuse gossip that is not encrypted.
    encrypt_verify_incoming: bool = True
    #: Send only encrypted gossip.
    encrypt_verify_outgoing: bool = True
    #: Run checks of nodes without an agent, but only against these networks, such as
    #: "10.8.0.0/16". Empty: run none.
    external_check_cidrs: tuple[str, ...] = ()
    #: Gossip within the datacenter.
    gossip_lan: Annotated[Gossip, flat("GossipLAN*")] = Gossip()
    #: Gossip between the servers of all datacenters.
    gossip_wan: Annotated[Gossip, flat("GossipWAN*")] = GOSSIP_WAN
    #: The HTTP API.
    http_config: HttpConfig = HttpConfig()
    has_min_quorum: Annotated[bool, NO_KEY] = False  # whether a file sets autopilot.min_quorum
    #: Leave the cluster at SIGTERM, instead of only stopping. Default: true on client agents, false
    #: on servers.
    leave_on_terminate: Annotated[bool, flat("LeaveOnTerm")] = True
    #: Limits of connections, rates and sizes.
    limits: Annotated[LimitsConfig, flat("*")] = LimitsConfig()
    #: TRACE, DEBUG, INFO, WARN or ERROR.
    log_level: Annotated[str, RELOADS] = "INFO"
    #: Write log lines as JSON.
    log_json: bool = False
    #: The region and zone of this node. They also apply to its instances and to this agent's
    #: clients.
    locality: Locality = Locality()
    #: Also write the log to this file, or into this directory if it ends with `/`.
    log_file: str = ""
    #: Start a new log file after this time.
    log_rotate_duration_ns: int = 24 * HOUR
    #: Start a new log file at this size; 0: no limit.
    log_rotate_bytes: int = 0
    #: The number of old log files to keep; 0: all, -1: none.
    log_rotate_max_files: int = 0
    #: The longest wait of a blocking read.
    max_query_time_ns: int = 600 * SECOND
    #: The node's UUID. Default: generated once, then stored.
    node_id: str = ""
    #: Metadata of the node, by which queries can select.
    node_meta: Annotated[dict[str, str], RELOADS] = field(default_factory=dict)
    #: The node's name, unique in the datacenter. Default: the host name.
    node_name: str = "localhost"
    #: Timeouts and caches.
    performance: Performance = Performance()
    #: Write the process id to this file, once the agent has opened its ports.
    pid_file: str = ""
    #: The ports that the agent listens on.
    ports: Ports = Ports()
    #: The datacenter that owns policies, roles and global tokens. Default: `datacenter`.
    primary_datacenter: Annotated[str, old("acl_datacenter"), flat("ACLDatacenter")] = "dc1"
    #: The version of the member protocol that the agent announces.
    protocol: Annotated[int, flat("RPCProtocol")] = 2
    #: The version of the Raft protocol that a server announces.
    raft_protocol: int = 3
    #: The number of log entries between two snapshots.
    raft_snapshot_threshold: int = 16384
    #: How often a server checks whether a snapshot is due.
    raft_snapshot_interval_ns: int = 30 * SECOND
    #: The number of log entries that stay after a snapshot, for slow followers.
    raft_trailing_logs: int = 10240
    #: A failed member is removed after this time. Below 8 hours, the log warns.
    reconnect_timeout_ns: Annotated[int, flat("ReconnectTimeoutLAN")] = 72 * HOUR
    #: Like `reconnect_timeout`, for the servers of other datacenters.
    reconnect_timeout_wan_ns: Annotated[int, flat("ReconnectTimeoutWAN")] = 72 * HOUR
    #: Rejoin the cluster at the next start, even if the agent has left it.
    rejoin_after_leave: bool = False
    #: How long the catalog keeps this node unchanged after it has announced a restart, by SIGUSR2
    #: or `registry leave -restart`. More than 10m counts as 10m.
    restart_grace_ns: int = 30 * SECOND
    #: The pause between two attempts of `retry_join`.
    retry_interval_ns: Annotated[int, flat("RetryJoinIntervalLAN")] = 30 * SECOND
    #: The pause between two attempts of `retry_join_wan`.
    retry_interval_wan_ns: Annotated[int, flat("RetryJoinIntervalWAN")] = 30 * SECOND
    #: Addresses or names of agents to join, tried until one answers. `provider=…` needs a plugin
    #: such as `registry-cloud-join`; without it the agent does not start.
    retry_join: Annotated[tuple[str, ...], SECRET, flat("RetryJoinLAN")] = ()
    #: Like `retry_join`, for servers of other datacenters.
    retry_join_wan: Annotated[tuple[str, ...], SECRET, flat("RetryJoinWAN")] = ()
    #: Attempts of `retry_join` before the agent exits; 0: no limit.
    retry_max: Annotated[int, flat("RetryJoinMaxAttemptsLAN")] = 0
    #: Attempts of `retry_join_wan` before the agent exits; 0: no limit.
    retry_max_wan: Annotated[int, flat("RetryJoinMaxAttemptsWAN")] = 0
    #: Networks that may gossip within the datacenter. Default: any.
    serf_lan_allowed_cidrs: Annotated[tuple[str, ...], flat("SerfAllowedCIDRsLAN")] = ()
    #: Networks that may gossip between datacenters. Default: any.
    serf_wan_allowed_cidrs: Annotated[tuple[str, ...], flat("SerfAllowedCIDRsWAN")] = ()
    #: The address for gossip within the datacenter. Default: `bind_addr`.
    serf_lan: str = "0.0.0.0"
    #: The address for gossip between datacenters. Default: `bind_addr`.
    serf_wan: str = "0.0.0.0"
    #: Run as a server, which stores the data and takes part in elections.
    server: Annotated[bool, flat("ServerMode")] = False
    server_name: str = ""
    #: The shortest TTL that a session may have.
    session_ttl_min_ns: int = 10 * SECOND
    #: Only stop at SIGINT, instead of leaving the cluster. Default: true on servers, false on
    #: client agents.
    skip_leave_on_interrupt: Annotated[bool, flat("SkipLeaveOnInt")] = False
    #: Like `retry_join`, but the agent makes the first attempt while it starts.
    start_join: Annotated[tuple[str, ...], SECRET, flat("StartJoinAddrsLAN")] = ()
    #: Like `start_join`, for servers of other datacenters.
    start_join_wan: Annotated[tuple[str, ...], SECRET, flat("StartJoinAddrsWAN")] = ()
    #: The facility of the lines in syslog.
    syslog_facility: str = "LOCAL0"
    #: Certificates, and who must show one. A reload applies to new connections.
    tls: Tls = Tls()
    #: Prefer the agent's order of cipher suites to the client's.
    tls_prefer_server_cipher_suites: bool = False
    #: More addresses of the node. `lan`, `wan` and their forms with `_ipv4` and `_ipv6` are filled
    #: in.
    tagged_addresses: dict[str, str] = field(default_factory=dict)
    #: Metrics, and where they are sent.
    telemetry: Telemetry = Telemetry()
    #: Answer with the WAN addresses of nodes in other datacenters.
    translate_wan_addrs: Annotated[bool, flat("TranslateWANAddrs")] = False
    #: The web UI.
    ui_config: UiConfig = UiConfig()
    #: The owner and permissions of the sockets for `unix://` addresses.
    unix_sockets: Annotated[UnixSockets, flat("UnixSocket*")] = UnixSockets()

    # Constants that files may contain but cannot change.
    ae_interval_ns: Annotated[int, flat("AEInterval")] = MINUTE
    check_deregister_interval_min_ns: int = MINUTE
    check_reap_interval_ns: int = 30 * SECOND
    sync_coordinate_interval_min_ns: int = 15 * SECOND
    sync_coordinate_rate_target: float = 64.0
    segment_limit: int = 64
    segment_name_limit: int = 64
    consul: Timing = Timing()

    # Keys that Consul does not have.
    dev_mode: Annotated[bool, NO_KEY] = False  # -dev
    #: With `-dev`: a directory with the configuration of applications, which is served as it is
    #: edited.
    release_dir: str = ""
    #: The engine of a new store: by default "rocksdict", or "memory" with `-dev`. An existing store
    #: keeps its engine, and another value stops the start.
    storage_engine: str = ""
    #: MiB for the read cache of the engine "rocksdict". Below 64, its write buffers shrink too.
    storage_cache_mb: int = 64
    #: Where the servers of a new cluster keep their log: "raft", or the engine of a plugin. An
    #: existing cluster follows its own log, and blank servers first look for it in each engine
    #: that has settings.
    log_engine: str = "raft"
    #: The cluster's name in its log engine: up to 64 of `a-z`, `0-9`, `-` and `_`. Default:
    #: `datacenter`.
    log_engine_name: str = ""
    #: The Consul version that clients are told, for programs that demand a newer one. It changes no
    #: behaviour of the agent.
    reported_version: Annotated[str, flat("Version")] = COMPATIBLE_VERSION
    plugin_dirs: Annotated[tuple[str, ...], NO_KEY] = ()  # -plugin-dir
    #: Which plugins are used, and their settings.
    plugins: PluginSelection = PluginSelection()
    #: On servers: which keys have versions, and their limits. The leader's values apply, so give
    #: all servers the same.
    kv_versions: KvVersions = KvVersions()
    #: On servers: the keys that encrypt the secrets of releases.
    secrets: Annotated[SecretsConfig, RELOADS] = SecretsConfig()

    @property
    def first_engine(self) -> str:
        """`log_engine` in the form that the log stores, where "" means Raft."""
        return "" if self.log_engine == "raft" else self.log_engine

    @property
    def own_locality(self) -> Locality:
        return stated_locality(self.locality, self.node_meta)

    @property
    def own_node_meta(self) -> dict[str, str]:
        """`node_meta`, and the reserved keys that every Consul agent gives its node."""
        own = {"consul-network-segment": "", "consul-version": self.reported_version}
        return own | self.node_meta

    @property
    def open_ports(self) -> Ports:
        """`ports`, with -1 for each port on which this agent does not listen."""

        def of_clients(face: str) -> int:
            is_open = any(not each.startswith("unix:") for each in self.listen_addresses(face))
            return int(getattr(self.ports, face)) if is_open else -1

        return Ports(
            dns=of_clients("dns"),
            http=of_clients("http"),
            https=of_clients("https"),
            serf_lan=self.ports.serf_lan,
            serf_wan=self.ports.serf_wan if self.server and self.ports.serf_wan > 0 else -1,
            server=self.ports.server if self.server else -1,
        )

    @property
    def engine_name(self) -> str:
        """The name of the storage engine for a new store."""
        return self.storage_engine or ("memory" if self.dev_mode else DEFAULT_STORAGE_ENGINE)

    @property
    def has_local_api(self) -> bool:
        """Whether the HTTP API is served only on loopback addresses and unix sockets."""
        places = (*self.listen_addresses("http"), *self.listen_addresses("https"))
        return all(place.startswith("unix:") or _is_loopback(place) for place in places)

    @property
    def is_personal(self) -> bool:
        """Whether this is a `-dev` agent that no other host can reach by HTTP or RPC."""
        return self.dev_mode and self.has_local_api and _is_loopback(self.bind_addr)

    @property
    def restricts_writers(self) -> bool:
        """Whether anything prevents an arbitrary host in the network from writing over HTTP."""
        is_closed = self.acl.enabled and "allow" not in (
            self.acl.default_policy,
            self.acl.down_policy,
        )
        return is_closed or bool(self.http_config.allow_write_http_from) or self.has_local_api

    def listen_addresses(self, face: str) -> tuple[str, ...]:
        """Return the listen addresses of "dns", "http" or "https": IPs or `unix://PATH`.

        Empty if that listener is disabled.
        """
        if getattr(self.ports, face) <= 0:
            return ()
        return tuple((getattr(self.addresses, face) or self.client_addr).split())


_DEV_GOSSIP = {
    "gossip_interval": "100ms",
    "probe_interval": "100ms",
    "probe_timeout": "100ms",
    "suspicion_mult": 3,
}

#: The keys that -dev sets, in the form of a configuration file. Files and flags override them.
DEV: dict[str, Any] = {
    "server": True,
    "ui_config": {"enabled": True},
    "enable_debug": True,
    "disable_keyring_file": True,
    "bind_addr": "127.0.0.1",
    "performance": {"raft_multiplier": 1},
    "gossip_lan": _DEV_GOSSIP,
    "gossip_wan": _DEV_GOSSIP,
}

#: Timing of -dev, where a single server elects itself.
DEV_TIMING = Timing(
    coordinate=CoordinateTiming(update_period_ns=100 * MILLISECOND),
    raft=RaftTiming(
        election_timeout_ns=52 * MILLISECOND,
        heartbeat_timeout_ns=35 * MILLISECOND,
        leader_lease_timeout_ns=20 * MILLISECOND,
    ),
    server=ServerTiming(health_interval_ns=10 * MILLISECOND),
)


def _is_loopback(address: str) -> bool:
    try:
        return ipaddress.ip_address(address).is_loopback
    except ValueError:
        return False
