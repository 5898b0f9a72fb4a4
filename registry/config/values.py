"""The configuration of an agent as typed values: every key with its type and its default.

A field here is all that a new key needs; `registry.config.key_table` derives the rest. Structs and
fields are spelled like the keys of a configuration file (`ports.http`, `dns_config.soa.min_ttl`). A
duration is an integer of nanoseconds here, and its name ends in `_ns`.

The values are final: templates in addresses are expanded, `node_name` is never empty, and defaults
that depend on the mode (`leave_on_terminate`, `skip_leave_on_interrupt`) are filled in.
"""

# Annotations are read at each start, which is slower if `from __future__` makes them text.
import ipaddress
import math
from typing import Annotated, Any

from msgspec import Struct, field

from registry import COMPATIBLE_VERSION
from registry.plugins.settings import PluginSelection
from registry.values.bounds import Unsigned
from registry.values.catalog import Locality
from registry.values.durations import HOUR, MILLISECOND, MINUTE, SECOND
from registry.values.value_room import ValueRoom

# Marks for annotations. Each sets a field of `key_table.Key`, which explains it.
RELOADS, SECRET = ("reloads", True), ("is_secret", True)
NO_KEY = ("use", "none")


def old(*names: str) -> tuple[str, tuple[str, ...]]:
    """Mark a key that files may still set under these former names."""
    return "old_names", names


def flat(name: str) -> tuple[str, str]:
    """Mark a key that `DebugConfig` also shows under this name; `*` stands for each member."""
    return "flat_name", name


class Tokens(Struct, frozen=True):
    initial_management: Annotated[
        str, old("acl.tokens.master", "acl_master_token"), flat("ACLMasterToken")
    ] = ""
    replication: Annotated[
        str, RELOADS, old("acl_replication_token"), flat("ACLReplicationToken")
    ] = ""
    agent_recovery: Annotated[
        str,
        RELOADS,
        old("acl.tokens.agent_master", "acl_agent_master_token"),
        flat("ACLAgentMasterToken"),
    ] = ""
    default: Annotated[str, RELOADS, old("acl_token"), flat("ACLToken")] = ""
    agent: Annotated[str, RELOADS, old("acl_agent_token"), flat("ACLAgentToken")] = ""
    dns: Annotated[str, RELOADS] = ""
    config_file_service_registration: Annotated[str, RELOADS] = ""
    plugins: Annotated[str, RELOADS] = ""


class Acl(Struct, frozen=True):
    enabled: Annotated[bool, flat("ACLsEnabled")] = False
    enable_token_replication: Annotated[
        bool, old("enable_acl_replication"), flat("ACLTokenReplication")
    ] = False
    policy_ttl_ns: Annotated[int, flat("ACLPolicyTTL")] = 30 * SECOND
    role_ttl_ns: Annotated[int, flat("ACLRoleTTL")] = 0
    token_ttl_ns: Annotated[int, old("acl_ttl"), flat("ACLTokenTTL")] = 30 * SECOND
    down_policy: Annotated[str, old("acl_down_policy"), flat("ACLDownPolicy")] = "extend-cache"
    default_policy: Annotated[str, old("acl_default_policy"), flat("ACLDefaultPolicy")] = "allow"
    enable_key_list_policy: Annotated[
        bool, old("acl_enable_key_list_policy"), flat("ACLEnableKeyListPolicy")
    ] = False
    tokens: Annotated[Tokens, SECRET] = Tokens()
    disabled_ttl_ns: Annotated[int, flat("ACLDisabledTTL")] = 120 * SECOND
    enable_token_persistence: Annotated[bool, flat("ACLEnableTokenPersistence")] = False

    # Keys that Consul does not have.
    mode: str = "enforce"  # or "observe"
    record_usage: bool = False  # for `registry acl suggest`; observe mode always records

    @property
    def observes(self) -> bool:
        return self.enabled and self.mode == "observe"


class Addresses(Struct, frozen=True):
    """Listen addresses, separated by spaces; "" means `client_addr`."""

    dns: str = ""
    http: str = ""
    https: str = ""
    grpc: str = ""


class AutoEncrypt(Struct, frozen=True):
    tls: bool = False  # a client agent fetches its certificate from the servers
    dns_san: Annotated[tuple[str, ...], flat("AutoEncryptDNSSAN")] = ()
    ip_san: Annotated[tuple[str, ...], flat("AutoEncryptIPSAN")] = ()
    allow_tls: bool = False  # a server issues such certificates, and accepts them


class AuditSink(Struct, frozen=True):
    """A file of the audit log. A limit of 0 means none."""

    name: str = ""  # in logs and metrics; "": the key of this sink
    type: str = "file"
    format: str = "json"
    path: str = ""
    delivery_guarantee: str = "best-effort"
    mode: str = "0600"
    rotate_bytes: Unsigned = 0
    rotate_duration_ns: int = 24 * HOUR
    rotate_max_files: Unsigned = 0


AUDIT_STAGES = ("OperationStart", "OperationComplete")


class AuditFilter(Struct, frozen=True):
    """Excludes the lines of the audit log that match all three lists."""

    type: str = "HTTPEvent"
    endpoints: tuple[str, ...] = ()
    operations: tuple[str, ...] = ("*",)
    stages: tuple[str, ...] = ("*",)


class Audit(Struct, frozen=True):
    enabled: bool = False
    sink: dict[str, AuditSink] = field(default_factory=dict)
    filter: dict[str, AuditFilter] = field(default_factory=dict)


class AutopilotConfig(Struct, frozen=True):
    cleanup_dead_servers: bool = True
    last_contact_threshold_ns: int = 200 * MILLISECOND
    max_trailing_logs: int = 250
    min_quorum: Unsigned = 0
    server_stabilization_time_ns: int = 10 * SECOND


class Cache(Struct, frozen=True):
    entry_fetch_max_burst: int = 2
    entry_fetch_rate: float = math.inf  # fetches per second of one entry


class Soa(Struct, frozen=True):
    """Times in seconds, as in DNS."""

    refresh: Unsigned = 3600
    retry: Unsigned = 600
    expire: Unsigned = 86400
    min_ttl: Unsigned = 0


class DnsConfig(Struct, frozen=True):
    allow_stale: bool = True
    a_record_limit: int = 0
    disable_compression: bool = False
    enable_truncate: bool = False
    max_stale_ns: int = 87600 * HOUR
    node_ttl_ns: int = 0
    only_passing: bool = False
    recursor_strategy: str = "sequential"  # or "random"
    recursor_timeout_ns: int = 2 * SECOND
    service_ttl_ns: dict[str, int] = field(default_factory=dict)
    udp_answer_limit: int = 3
    enable_additional_node_meta_txt: Annotated[bool, flat("DNSNodeMetaTXT")] = True
    soa: Soa = Soa()
    use_cache: bool = False
    cache_max_age_ns: int = 0


class Gossip(Struct, frozen=True):
    gossip_nodes: int = 3
    gossip_interval_ns: int = 200 * MILLISECOND
    probe_interval_ns: int = SECOND
    probe_timeout_ns: int = 500 * MILLISECOND
    suspicion_mult: int = 4
    retransmit_mult: int = 4


GOSSIP_WAN = Gossip(
    gossip_interval_ns=500 * MILLISECOND,
    probe_interval_ns=5 * SECOND,
    probe_timeout_ns=3 * SECOND,
    suspicion_mult=6,
)


class HttpConfig(Struct, frozen=True):
    block_endpoints: Annotated[tuple[str, ...], flat("HTTPBlockEndpoints")] = ()
    #: Networks in CIDR form; empty: any.
    allow_write_http_from: Annotated[tuple[str, ...], flat("AllowWriteHTTPFrom")] = ()
    #: Host names by which browsers may reach an agent on loopback; ".example.com" includes all
    #: subdomains.
    allowed_hosts: Annotated[tuple[str, ...], RELOADS] = ()
    response_headers: Annotated[dict[str, str], flat("HTTPResponseHeaders")] = field(
        default_factory=dict
    )
    use_cache: Annotated[bool, flat("HTTPUseCache")] = True
    #: Of the request line and all headers; 0 or less: `registry.values.limits.HEAD`.
    max_header_bytes: Annotated[int, flat("HTTPMaxHeaderBytes")] = 0
    read_header_timeout_ns: int = 10 * SECOND
    idle_timeout_ns: int = 120 * SECOND
    #: Whose protocol class reads the connections: "registry" or "uvicorn".
    protocol: str = "registry"


class RequestLimitsConfig(Struct, frozen=True):
    """Requests per second that one server takes; a negative rate means no limit."""

    mode: Annotated[str, flat("RequestLimitsMode")] = "disabled"
    read_rate: Annotated[float, flat("RequestLimitsReadRate")] = -1.0
    write_rate: Annotated[float, flat("RequestLimitsWriteRate")] = -1.0

    @property
    def limits_reads(self) -> bool:
        return self.mode != "disabled" and self.read_rate >= 0


class LimitsConfig(Struct, frozen=True):
    http_max_conns_per_client: Annotated[int, RELOADS] = 200
    https_handshake_timeout_ns: int = 5 * SECOND
    request_limits: Annotated[RequestLimitsConfig, RELOADS] = RequestLimitsConfig()
    rpc_handshake_timeout_ns: int = 5 * SECOND
    rpc_max_burst: Annotated[int, RELOADS] = 1000
    rpc_max_conns_per_client: int = 100
    #: Calls per second; -1: no limit.
    rpc_rate: Annotated[float, RELOADS, flat("RPCRateLimit")] = -1.0
    kv_max_value_size: Unsigned = 512 * 1024
    txn_max_req_len: Unsigned = 512 * 1024

    @property
    def value_room(self) -> ValueRoom:
        return ValueRoom.of(self.kv_max_value_size, self.txn_max_req_len)


class Performance(Struct, frozen=True):
    leave_drain_time_ns: Annotated[int, flat("LeaveDrainTime")] = 5 * SECOND
    #: Memory for answers that the HTTP API sends again, in MiB; 0: each request runs its query.
    response_cache_mb: Annotated[Unsigned, RELOADS] = 32
    #: Memory for the views that serve `?cached`, DNS and watches, in MiB; 0: none are kept.
    view_cache_mb: Unsigned = 128
    raft_multiplier: int = 5
    rpc_hold_timeout_ns: Annotated[int, flat("RPCHoldTimeout")] = 7 * SECOND


class Ports(Struct, frozen=True):
    """0 or less disables a listener, where that is possible."""

    dns: Annotated[int, flat("DNSPort")] = 8600
    http: Annotated[int, flat("HTTPPort")] = 8500
    https: Annotated[int, flat("HTTPSPort")] = -1
    grpc: Annotated[int, flat("GRPCPort")] = -1
    serf_lan: Annotated[int, flat("SerfPortLAN")] = 8301
    serf_wan: Annotated[int, flat("SerfPortWAN")] = 8302
    server: Annotated[int, flat("ServerPort")] = 8300


class SecretsConfig(Struct, frozen=True):
    key_file: str = ""
    key_service: str = "file"
    #: Values under these prefixes of the KV store are secret, also without `?secret`.
    prefixes: tuple[str, ...] = ()


class Telemetry(Struct, frozen=True):
    disable_compat_1_9: bool = False
    disable_hostname: bool = False
    dogstatsd_addr: str = ""
    dogstatsd_tags: tuple[str, ...] = ()
    enable_host_metrics: bool = False
    filter_default: bool = True
    prefix_filter: Annotated[tuple[str, ...], RELOADS] = ()
    metrics_prefix: str = "consul"
    prometheus_retention_time_ns: int = 0
    statsd_address: str = ""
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
    ca_file: Annotated[str, RELOADS] = ""
    ca_path: Annotated[str, RELOADS] = ""
    cert_file: Annotated[str, RELOADS] = ""
    key_file: Annotated[str, RELOADS] = ""
    tls_cipher_suites: Annotated[str, RELOADS] = ""
    tls_min_version: Annotated[str, RELOADS] = "TLSv1_2"
    verify_incoming: Annotated[bool, RELOADS] = False
    verify_outgoing: Annotated[bool, RELOADS] = False

    @property
    def has_authority(self) -> bool:
        return bool(self.ca_file or self.ca_path)


class RpcTls(ListenerTls, frozen=True):
    verify_server_hostname: Annotated[bool, RELOADS] = False


class Tls(Struct, frozen=True):
    """Each listener has the values of `defaults` that it does not set itself."""

    defaults: RpcTls = RpcTls()
    https: ListenerTls = ListenerTls()
    internal_rpc: RpcTls = RpcTls()


#: Former names in `tls`. Its sections share their fields, which therefore cannot have the marks.
OLD_TLS_NAMES = {
    **{f"tls.defaults.{name}": name for name in ListenerTls.__struct_fields__},
    "tls.https.verify_incoming": "verify_incoming_https",
    "tls.internal_rpc.verify_incoming": "verify_incoming_rpc",
    "tls.internal_rpc.verify_server_hostname": "verify_server_hostname",
}


class UiConfig(Struct, frozen=True):
    enabled: Annotated[bool, old("ui"), flat("EnableUI")] = False
    dir: Annotated[str, old("ui_dir"), flat("UIDir")] = ""
    content_path: Annotated[str, old("ui_content_path"), flat("UIContentPath")] = "/ui/"


class UnixSockets(Struct, frozen=True):
    group: str = ""
    mode: str = ""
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

    acl: Acl = Acl()
    addresses: Addresses = Addresses()
    advertise_addr: Annotated[str, flat("AdvertiseAddrLAN")] = "127.0.0.1"
    advertise_addr_ipv4: str = ""
    advertise_addr_ipv6: str = ""
    advertise_addr_wan: Annotated[str, flat("AdvertiseAddrWAN")] = "127.0.0.1"
    advertise_addr_wan_ipv4: str = ""
    advertise_addr_wan_ipv6: str = ""
    auto_encrypt: Annotated[AutoEncrypt, flat("AutoEncrypt*")] = AutoEncrypt()
    #: Whether changed certificates are read again. Edits of the configuration apply also without
    #: this key, unless it is set to false.
    auto_reload_config: Annotated[bool, RELOADS] = False
    auto_reload_config_coalesce_interval_ns: int = SECOND
    audit: Audit = Audit()
    autopilot: Annotated[AutopilotConfig, flat("Autopilot*")] = AutopilotConfig()
    bind_addr: str = "0.0.0.0"
    bootstrap: bool = False
    bootstrap_expect: int = 0
    cache: Cache = Cache()
    check_output_max_size: int = 4096
    check_update_interval_ns: int = MINUTE
    client_addr: str = "127.0.0.1"  # one or several, separated by spaces
    dns_config: Annotated[DnsConfig, RELOADS, flat("DNS*")] = DnsConfig()
    domain: Annotated[str, flat("DNSDomain")] = "consul."
    alt_domain: Annotated[str, flat("DNSAltDomain")] = ""
    recursors: Annotated[tuple[str, ...], RELOADS, flat("DNSRecursors")] = ()
    data_dir: str = ""  # "": store nothing (only with dev_mode)
    datacenter: str = "dc1"
    default_query_time_ns: int = 300 * SECOND
    disable_anonymous_signature: bool = True
    disable_coordinates: bool = False
    disable_host_node_id: bool = True
    disable_http_unprintable_char_filter: bool = False
    disable_keyring_file: bool = False
    disable_remote_exec: bool = True
    disable_update_check: bool = True
    discard_check_output: Annotated[bool, RELOADS] = False
    discovery_max_stale_ns: int = 0
    enable_agent_tls_for_checks: bool = False
    enable_debug: bool = False
    #: From files and over HTTP.
    enable_script_checks: Annotated[bool, flat("EnableRemoteScriptChecks")] = False
    enable_local_script_checks: bool = False  # from files
    enable_syslog: bool = False
    encrypt: Annotated[str, SECRET, flat("EncryptKey")] = ""
    encrypt_verify_incoming: bool = True
    encrypt_verify_outgoing: bool = True
    gossip_lan: Annotated[Gossip, flat("GossipLAN*")] = Gossip()
    gossip_wan: Annotated[Gossip, flat("GossipWAN*")] = GOSSIP_WAN
    http_config: HttpConfig = HttpConfig()
    has_min_quorum: Annotated[bool, NO_KEY] = False  # whether a file sets autopilot.min_quorum
    leave_on_terminate: Annotated[bool, flat("LeaveOnTerm")] = True
    limits: Annotated[LimitsConfig, flat("*")] = LimitsConfig()
    log_level: Annotated[str, RELOADS] = "INFO"
    log_json: bool = False
    locality: Locality = Locality()
    log_file: str = ""
    log_rotate_duration_ns: int = 24 * HOUR
    log_rotate_bytes: int = 0
    log_rotate_max_files: int = 0
    max_query_time_ns: int = 600 * SECOND
    node_id: str = ""  # "": generated once and stored
    node_meta: Annotated[dict[str, str], RELOADS] = field(default_factory=dict)
    node_name: str = "localhost"
    performance: Performance = Performance()
    pid_file: str = ""
    ports: Ports = Ports()
    primary_datacenter: Annotated[str, old("acl_datacenter"), flat("ACLDatacenter")] = "dc1"
    protocol: Annotated[int, flat("RPCProtocol")] = 2
    raft_protocol: int = 3
    raft_snapshot_threshold: int = 16384
    raft_snapshot_interval_ns: int = 30 * SECOND
    raft_trailing_logs: int = 10240
    reconnect_timeout_ns: Annotated[int, flat("ReconnectTimeoutLAN")] = 72 * HOUR
    reconnect_timeout_wan_ns: Annotated[int, flat("ReconnectTimeoutWAN")] = 72 * HOUR
    rejoin_after_leave: bool = False
    retry_interval_ns: Annotated[int, flat("RetryJoinIntervalLAN")] = 30 * SECOND
    retry_interval_wan_ns: Annotated[int, flat("RetryJoinIntervalWAN")] = 30 * SECOND
    retry_join: Annotated[tuple[str, ...], SECRET, flat("RetryJoinLAN")] = ()
    retry_join_wan: Annotated[tuple[str, ...], SECRET, flat("RetryJoinWAN")] = ()
    retry_max: Annotated[int, flat("RetryJoinMaxAttemptsLAN")] = 0
    retry_max_wan: Annotated[int, flat("RetryJoinMaxAttemptsWAN")] = 0
    serf_lan_allowed_cidrs: Annotated[tuple[str, ...], flat("SerfAllowedCIDRsLAN")] = ()
    serf_wan_allowed_cidrs: Annotated[tuple[str, ...], flat("SerfAllowedCIDRsWAN")] = ()
    serf_lan: str = "0.0.0.0"
    serf_wan: str = "0.0.0.0"
    server: Annotated[bool, flat("ServerMode")] = False
    server_name: str = ""
    session_ttl_min_ns: int = 10 * SECOND
    skip_leave_on_interrupt: Annotated[bool, flat("SkipLeaveOnInt")] = False
    start_join: Annotated[tuple[str, ...], SECRET, flat("StartJoinAddrsLAN")] = ()
    start_join_wan: Annotated[tuple[str, ...], SECRET, flat("StartJoinAddrsWAN")] = ()
    syslog_facility: str = "LOCAL0"
    tls: Tls = Tls()
    tls_prefer_server_cipher_suites: bool = False
    tagged_addresses: dict[str, str] = field(default_factory=dict)
    telemetry: Telemetry = Telemetry()
    translate_wan_addrs: Annotated[bool, flat("TranslateWANAddrs")] = False
    ui_config: UiConfig = UiConfig()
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
    #: Whether calls between agents require the gossip key, if there is one.
    encrypt_verify_rpc: Annotated[bool, RELOADS] = True
    storage_engine: str = ""  # "": rocksdict, or memory with dev_mode
    storage_cache_mb: int = 64
    log_engine: str = "raft"  # of a new cluster; an existing cluster follows its own log
    log_engine_name: str = ""  # of the cluster in its log engine; "": the datacenter
    feature_level_max: int = 0  # keeps the way back to an older version open; 0: no limit
    #: The Consul version that clients are told. It changes no behaviour of the agent.
    reported_version: Annotated[str, flat("Version")] = COMPATIBLE_VERSION
    plugin_dirs: Annotated[tuple[str, ...], NO_KEY] = ()  # -plugin-dir
    plugins: PluginSelection = PluginSelection()
    secrets: Annotated[SecretsConfig, RELOADS] = SecretsConfig()

    @property
    def first_engine(self) -> str:
        """`log_engine` as the log names it: "" is Raft."""
        return "" if self.log_engine == "raft" else self.log_engine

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
        """The name of a server's storage engine."""
        return self.storage_engine or ("memory" if self.dev_mode else "rocksdict")

    @property
    def has_local_api(self) -> bool:
        """Whether the HTTP API is served only on loopback addresses and unix sockets."""
        places = (*self.listen_addresses("http"), *self.listen_addresses("https"))
        try:
            return all(
                each.startswith("unix:") or ipaddress.ip_address(each).is_loopback
                for each in places
            )
        except ValueError:
            return False

    @property
    def restricts_writers(self) -> bool:
        """Whether strangers in the network are kept from writing over HTTP."""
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
    "log_level": "DEBUG",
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
