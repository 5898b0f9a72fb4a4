"""Consul's configuration keys that are ignored or refused here, each with the reason.

A key that is not listed works: it has a field in `registry.config.values`, which also names its
former spellings. To make a listed key work, give it a field and delete its line.

Each group starts with its verdict and the reason:

- no effect: the agent starts, and warns.
- no effect without SWITCH: the keys work, but only if that key is true. A section stands for all
  keys in it.
- refused: the key would protect something, so the agent does not start without that protection.

A line has the path of a key, its kind (see `registry.config.key_table`) and optionally, in JSON,
the value that matches what the registry does anyway. Setting that value causes no message. If the
line gives none, the silent values are the key's default and the values that turn a thing off:
false, 0, -1, "0s" and empty ones.
"""

import json
from collections.abc import Iterator
from typing import Any, NamedTuple

_TABLE = """
refused: servers do not hand out configuration; use auto_encrypt for certificates, and give each \
agent its token and the gossip key
    auto_config.enabled  bool
refused: the bootstrap cannot be turned off; set acl.tokens.initial_management, which closes it
    acl.msp_disable_bootstrap  bool

no effect: an upgrade can be undone until you run `registry operator finish-upgrade`
    feature_level_max  int
no effect without acl.enabled: access control is off, so nothing is denied; set acl.enabled = true
    acl
no effect without acl.enabled: only access control has a primary datacenter
    primary_datacenter
no effect without telemetry.dogstatsd_addr: only DogStatsD has tags
    telemetry.dogstatsd_tags
no effect without server: only servers have these limits
    limits.request_limits.mode
    limits.request_limits.read_rate
    limits.request_limits.write_rate
no effect without audit.enabled: audit.enabled is not true
    audit
no effect without auto_encrypt.tls: auto_encrypt.tls is not true
    auto_encrypt.dns_san
    auto_encrypt.ip_san

no effect: there is no service mesh
    connect.enabled  bool
    connect.ca_provider  string
    connect.ca_config  open
    connect.enable_serverless_plugin  bool
    connect.proxy  open
    connect.proxy_defaults  open
    connect.replication_token  string
    connect.test_ca_leaf_root_change_spread  duration
    default_intention_policy  string
    enable_central_service_config  bool
    enable_xds_load_balancing  bool
    performance.enable_xds_load_balancing  bool
    ports.expose_min_port  int
    ports.expose_max_port  int
    ports.proxy_min_port  int
    ports.proxy_max_port  int
    ports.sidecar_min_port  int
    ports.sidecar_max_port  int
    xds.update_max_per_second  float
no effect: no gRPC port is opened; it serves the service mesh and cluster peering
    addresses.grpc  string
    addresses.grpc_tls  string
    performance.grpc_keepalive_interval  duration
    performance.grpc_keepalive_timeout  duration
    ports.grpc  int
    ports.grpc_tls  int
    tls.defaults.use_auto_cert  bool
    tls.https.use_auto_cert  bool
    tls.internal_rpc.use_auto_cert  bool
    tls.grpc.ca_file  string
    tls.grpc.ca_path  string
    tls.grpc.cert_file  string
    tls.grpc.key_file  string
    tls.grpc.tls_cipher_suites  string
    tls.grpc.tls_min_version  string
    tls.grpc.use_auto_cert  bool
    tls.grpc.verify_incoming  bool
    tls.grpc.verify_outgoing  bool
no effect: watches run inside the agent, and do not call its HTTPS API
    tls.https.verify_outgoing  bool
no effect: agents know a server by the name server.DC.DOMAIN in its certificate
    server_name  string
no effect: there are no mesh gateways; join datacenters with retry_join_wan
    connect.enable_mesh_gateway_wan_federation  bool
    primary_gateways  strings
    primary_gateways_interval  duration
no effect: there is no cluster peering; join datacenters with retry_join_wan
    peering.enabled  bool
    peering.test_allow_peer_registrations  bool
no effect: entries are not created from files; write them with `registry config write`
    config_entries.bootstrap  opens
no effect: they belong to the topology view of the service mesh, which the web UI does not have
    ui_config.dashboard_url_templates  map
    ui_config.metrics_provider  string
    ui_config.metrics_provider_files  strings
    ui_config.metrics_provider_options_json  string
    ui_config.metrics_proxy.base_url  string
    ui_config.metrics_proxy.path_allowlist  strings
    ui_config.metrics_proxy.add_headers  objects
    ui_config.metrics_proxy.add_headers.name  string
    ui_config.metrics_proxy.add_headers.value  string
no effect: servers do not hand out configuration; use auto_encrypt for certificates
    auto_config.intro_token  string
    auto_config.intro_token_file  string
    auto_config.server_addresses  strings
    auto_config.dns_sans  strings
    auto_config.ip_sans  strings
    auto_config.authorization.enabled  bool
    auto_config.authorization.static.claim_assertions  strings
    auto_config.authorization.static.allow_reuse  bool
    auto_config.authorization.static.jwt_supported_algs  strings
    auto_config.authorization.static.bound_audiences  strings
    auto_config.authorization.static.claim_mappings  map
    auto_config.authorization.static.list_claim_mappings  map
    auto_config.authorization.static.oidc_discovery_url  string
    auto_config.authorization.static.oidc_discovery_ca_cert  string
    auto_config.authorization.static.jwks_url  string
    auto_config.authorization.static.jwks_ca_cert  string
    auto_config.authorization.static.jwt_validation_pub_keys  strings
    auto_config.authorization.static.bound_issuer  string
    auto_config.authorization.static.expiration_leeway  duration
    auto_config.authorization.static.not_before_leeway  duration
    auto_config.authorization.static.clock_skew_leeway  duration

no effect: there is no link to HashiCorp's cloud
    cloud.auth_url  string
    cloud.client_id  string
    cloud.client_secret  string
    cloud.hostname  string
    cloud.resource_id  string
    cloud.scada_address  string
    ui_config.hcp_enabled  bool
no effect: no licence is needed, and no usage is reported
    license_path  string
    license_poll_base_time  duration
    license_poll_max_time  duration
    license_update_base_time  duration
    license_update_max_time  duration
    reporting.license.enabled  bool
    reporting.snapshot_retention_time  duration
no effect: read replicas are a feature of Consul Enterprise; this server votes
    non_voting_server  bool
    read_replica  bool
no effect: admin partitions are a feature of Consul Enterprise; all agents share one catalog
    partition  string  "default"
no effect: namespaces are a feature of Consul Enterprise
    dns_config.prefer_namespace  bool
no effect: network segments are a feature of Consul Enterprise; all agents share one gossip pool
    segment  string
    segments  objects
    segments.advertise  string
    segments.bind  string
    segments.name  string
    segments.port  int
    segments.rpc_listener  bool
no effect: redundancy zones are a feature of Consul Enterprise
    autopilot.redundancy_zone_tag  string
no effect: automated upgrades are a feature of Consul Enterprise
    autopilot.disable_upgrade_migration  bool  true
    autopilot.upgrade_version_tag  string
no effect: tokens for service providers are a feature of Consul Enterprise
    acl.tokens.managed_service_provider  objects
    acl.tokens.managed_service_provider.accessor_id  string
    acl.tokens.managed_service_provider.secret_id  string
no effect: the audit log has only HTTP requests
    audit.rpc_enabled  bool
no effect: there is no snapshot agent; run `registry snapshot save` at intervals
    snapshot_agent  open

no effect: the Raft log has its own format, neither BoltDB nor Consul's WAL
    raft_boltdb.nofreelistsync  bool
    raft_logstore.backend  string
    raft_logstore.boltdb.no_freelist_sync  bool
    raft_logstore.disable_log_cache  bool
    raft_logstore.verification.enabled  bool
    raft_logstore.verification.interval  duration
    raft_logstore.wal.segment_size_mb  int
no effect: elections always start with a pre-vote
    raft_prevote_disabled  bool
no effect: a server may rejoin after any time; delete the data_dir of a server that you retire
    server_rejoin_age_max  duration
no effect: client agents always keep their views current with one subscription to a server
    rpc.enable_streaming  bool
    use_streaming_backend  bool
no effect: each kind of call to a server has its own time limit
    limits.rpc_client_timeout  duration
no effect: a client that is too slow to send or to read is disconnected, whatever the total time
    http_config.read_timeout  duration
    http_config.write_timeout  duration
no effect: servers pace the updates of views; performance.view_cache_mb limits their memory
    cache.entry_fetch_max_burst  int
    cache.entry_fetch_rate  float
no effect: names of keys in the KV store are not restricted
    disable_kv_key_validation  bool  true
no effect: no update check is ever made
    disable_anonymous_signature  bool  true
    disable_update_check  bool  true
no effect: node ids are always random; set node_id for a fixed one
    disable_host_node_id  bool  true
no effect: Consul's experiments do not exist here
    experiments  strings
no effect: an agent never turns its access control off by itself
    acl.disabled_ttl  duration
    acl_disabled_ttl  duration
no effect: all rules of access control always apply
    acl_enforce_version_8  bool  true
no effect: the agent does not reap orphaned processes; in a container, use `docker run --init`
    reap  bool
no effect: metrics are not sent there; use Prometheus, statsd or a plugin
    telemetry.circonus_api_app  string
    telemetry.circonus_api_token  string
    telemetry.circonus_api_url  string
    telemetry.circonus_broker_id  string
    telemetry.circonus_broker_select_tag  string
    telemetry.circonus_check_display_name  string
    telemetry.circonus_check_force_metric_activation  string
    telemetry.circonus_check_id  string
    telemetry.circonus_check_instance_id  string
    telemetry.circonus_check_search_tag  string
    telemetry.circonus_check_tags  string
    telemetry.circonus_submission_interval  duration
    telemetry.circonus_submission_url  string
no effect: no metric has a namespace or a partition
    telemetry.disable_per_tenancy_usage_metrics  bool
no effect: an absent receiver of metrics is always tried again
    telemetry.retry_failed_connection  bool  true

no effect: constants of the program cannot be changed
    ae_interval  duration
    build_date  string
    check_deregister_interval_min  duration
    check_reap_interval  duration
    consul.coordinate.update_batch_size  int
    consul.coordinate.update_max_batches  int
    consul.coordinate.update_period  duration
    consul.raft.election_timeout  duration
    consul.raft.heartbeat_timeout  duration
    consul.raft.leader_lease_timeout  duration
    consul.server.health_interval  duration
    revision  string
    segment_limit  int
    segment_name_limit  int
    sync_coordinate_interval_min  duration
    sync_coordinate_rate_target  float
    version  string
    version_metadata  string
    version_prerelease  string
"""


class Row(NamedTuple):
    """One line of the table, with the verdict of its group."""

    path: str
    kind: str
    reason: str
    is_refused: bool
    switch: str  # the key that must be true for this key to work; "" if it never works
    actual: Any  # the value that matches what the registry does anyway; None if not given


def _rows() -> Iterator[Row]:
    for line in filter(None, _TABLE.splitlines()):
        if not line.startswith(" "):
            verdict, _, reason = line.partition(": ")
            continue
        path, kind, actual, *_more = (*line.split(), "", "")
        switch = verdict.partition(" without ")[2]
        value = json.loads(actual) if actual else None
        yield Row(path, kind, reason, verdict == "refused", switch, value)


ROWS = {row.path: row for row in _rows()}
