"""What today's Consul accepts is accepted, and a misspelled name gets a suggestion."""

from operator import attrgetter
from typing import Any

import pytest

from registry.config.flags import AGENT_FLAGS
from registry.config.key_table import KEYS
from registry.config.loader import LoadedConfig, load_config
from registry.errors import ConfigError
from registry.values.text.durations import HOUR, SECOND

#: The keys in the manual of Consul 1.22, by section:
#: https://developer.hashicorp.com/consul/docs/reference/agent/configuration-file
MANUAL = {
    "": """acl_agent_master_token acl_agent_token acl_datacenter acl_default_policy acl_down_policy
        acl_enforce_version_8 acl_master_token acl_replication_token acl_token acl_ttl
        advertise_addr advertise_addr_ipv4 advertise_addr_ipv6 advertise_addr_wan
        advertise_addr_wan_ipv4 advertise_addr_wan_ipv6 advertise_reconnect_timeout alt_domain
        auto_reload_config auto_reload_config_coalesce_interval
        bind_addr bootstrap bootstrap_expect ca_file ca_path cert_file
        check_update_interval client_addr data_dir datacenter default_query_time
        disable_anonymous_signature disable_coordinates disable_host_node_id
        disable_http_unprintable_char_filter disable_keyring_file disable_kv_key_validation
        disable_remote_exec disable_update_check discard_check_output discovery_max_stale domain
        enable_acl_replication enable_agent_tls_for_checks enable_central_service_config
        enable_debug enable_local_script_checks enable_script_checks enable_syslog
        enable_xds_load_balancing encrypt encrypt_verify_incoming encrypt_verify_outgoing key_file
        leave_on_terminate license_path log_file log_json log_level log_rotate_bytes
        log_rotate_duration log_rotate_max_files max_query_time node_id node_meta node_name
        non_voting_server partition pid_file primary_datacenter primary_gateways
        primary_gateways_interval protocol raft_protocol raft_snapshot_interval
        raft_snapshot_threshold raft_trailing_logs read_replica reap reconnect_timeout
        reconnect_timeout_wan recursors rejoin_after_leave retry_interval retry_interval_wan
        retry_join retry_join_wan retry_max segment serf_lan serf_lan_allowed_cidrs serf_wan
        serf_wan_allowed_cidrs server server_name server_rejoin_age_max session_ttl_min
        skip_leave_on_interrupt start_join start_join_wan syslog_facility tls_cipher_suites
        tls_min_version tls_prefer_server_cipher_suites translate_wan_addrs ui ui_dir
        use_streaming_backend verify_incoming verify_incoming_https verify_incoming_rpc
        verify_outgoing verify_server_hostname watches""",
    "acl.": """default_policy down_policy enable_key_list_policy enable_token_persistence
        enable_token_replication enabled policy_ttl role_ttl token_ttl""",
    "acl.tokens.": """agent agent_master agent_recovery config_file_service_registration default dns
        initial_management managed_service_provider master replication""",
    "addresses.": "dns grpc grpc_tls http https",
    "audit.": "enabled",
    "audit.sink.": """delivery_guarantee format mode path rotate_bytes rotate_duration
        rotate_max_files type""",
    "auto_config.": """authorization.enabled dns_sans enabled intro_token
        intro_token_file ip_sans server_addresses""",
    "auto_config.authorization.static.": """bound_audiences bound_issuer claim_assertions
        claim_mappings clock_skew_leeway expiration_leeway jwks_ca_cert jwks_url jwt_supported_algs
        jwt_validation_pub_keys list_claim_mappings not_before_leeway oidc_discovery_ca_cert
        oidc_discovery_url""",
    "auto_encrypt.": "allow_tls dns_san ip_san tls",
    "autopilot.": """cleanup_dead_servers disable_upgrade_migration last_contact_threshold
        max_trailing_logs min_quorum redundancy_zone_tag server_stabilization_time
        upgrade_version_tag""",
    "cache.": "entry_fetch_max_burst entry_fetch_rate",
    "cloud.": "client_id client_secret resource_id",
    "config_entries.": "bootstrap",
    "connect.": "ca_config ca_provider enable_mesh_gateway_wan_federation enabled",
    "dns_config.": """a_record_limit allow_stale cache_max_age disable_compression
        enable_additional_node_meta_txt enable_truncate max_stale node_ttl only_passing
        prefer_namespace recursor_strategy recursor_timeout service_ttl soa.expire soa.min_ttl
        soa.refresh soa.retry udp_answer_limit use_cache""",
    **dict.fromkeys(
        ("gossip_lan.", "gossip_wan."),
        "gossip_interval gossip_nodes probe_interval probe_timeout retransmit_mult suspicion_mult",
    ),
    "http_config.": """allow_write_http_from block_endpoints idle_timeout max_header_bytes
        read_header_timeout read_timeout response_headers use_cache write_timeout""",
    "limits.": """http_max_conns_per_client https_handshake_timeout kv_max_value_size
        request_limits.mode request_limits.read_rate request_limits.write_rate rpc_client_timeout
        rpc_handshake_timeout rpc_max_burst rpc_max_conns_per_client rpc_rate txn_max_req_len""",
    "locality.": "region zone",
    "peering.": "enabled",
    "performance.": """grpc_keepalive_interval grpc_keepalive_timeout leave_drain_time
        raft_multiplier rpc_hold_timeout""",
    "ports.": """dns expose_max_port expose_min_port grpc grpc_tls http https serf_lan serf_wan
        server sidecar_max_port sidecar_min_port""",
    "raft_boltdb.": "NoFreelistSync",
    "raft_logstore.": """backend boltdb.no_freelist_sync disable_log_cache verification.enabled
        verification.interval wal.segment_size_mb""",
    "reporting.": "license.enabled",
    "rpc.": "enable_streaming",
    "segments.": "advertise bind name port rpc_listener",
    "telemetry.": """disable_hostname disable_per_tenancy_usage_metrics dogstatsd_addr
        dogstatsd_tags enable_host_metrics filter_default metrics_prefix prefix_filter
        prometheus_retention_time statsd_address statsite_address""",
    "telemetry.circonus_": """api_app api_token api_url broker_id broker_select_tag
        check_display_name check_force_metric_activation check_id check_instance_id
        check_search_tag check_tags submission_interval submission_url""",
    **dict.fromkeys(
        ("tls.defaults.", "tls.grpc.", "tls.https.", "tls.internal_rpc."),
        """ca_file ca_path cert_file key_file tls_cipher_suites tls_min_version verify_incoming
        verify_outgoing""",
    ),
    "tls.": """defaults.verify_server_hostname grpc.use_auto_cert
        internal_rpc.verify_server_hostname""",
    "ui_config.": """content_path dashboard_url_templates dir enabled metrics_provider
        metrics_provider_files metrics_provider_options_json metrics_proxy.add_headers
        metrics_proxy.base_url metrics_proxy.path_allowlist""",
    "unix_sockets.": "group mode user",
    "xds.": "update_max_per_second",
}
FLAGS = """advertise advertise-wan alt-domain auto-reload-config bind bootstrap bootstrap-expect
    check_output_max_size client config-dir config-file config-format data-dir datacenter
    default-query-time dev disable-host-node-id disable-keyring-file dns-port domain
    enable-local-script-checks enable-script-checks encrypt grpc-port hcl http-port https-port join
    join-wan log-file log-json log-level log-rotate-bytes log-rotate-duration log-rotate-max-files
    max-query-time node node-id node-meta non-voting-server pid-file primary-gateway protocol
    raft-protocol read-replica recursor rejoin retry-interval retry-interval-wan retry-join
    retry-join-wan retry-max retry-max-wan segment serf-lan-allowed-cidrs serf-lan-bind
    serf-lan-port serf-wan-allowed-cidrs serf-wan-bind serf-wan-port server server-port syslog ui
    ui-content-path ui-dir"""


def load(text: str) -> LoadedConfig:
    return load_config(["-dev", "-hcl", text])


def test_every_key_and_flag_of_the_manual_is_known() -> None:
    paths = {above + name.lower() for above, names in MANUAL.items() for name in names.split()}
    assert paths - KEYS.keys() == set()
    assert set(FLAGS.split()) - {entry.flag.name for entry in AGENT_FLAGS} == set()


@pytest.mark.parametrize(
    ("text", "attribute", "value", "warning"),
    [
        ('client_addr = ["127.0.0.2"]', "client_addr", "127.0.0.2", ""),
        ('{"retry_join": [null, "a"]}', "retry_join", ("a",), ""),
        ('{"ports": {"http": 1,},}', "ports.http", 1, ""),
        ('advertise_addr_wan_ipv6 = "::7"', "advertise_addr_wan_ipv6", "::7", ""),
        ("performance { raft_multiplier = 0 }", "performance.raft_multiplier", 5, ""),
        ('telemetry { prefix_filter = [""] }', "telemetry.prefix_filter", ("",), "telemetry."),
        ("protocol = 0", "protocol", 2, ""),
        ("raft_trailing_logs = 0", "raft_trailing_logs", 10240, ""),
        ("retry_max = -1", "retry_max", -1, ""),
        ('syslog_facility = "none"', "enable_syslog", False, ""),
        ('reconnect_timeout = "0s"', "reconnect_timeout_ns", 72 * HOUR, ""),
        ('reconnect_timeout = "1h"', "reconnect_timeout_ns", HOUR, "reconnect_timeout is below 8h"),
        (
            'limits { rpc_handshake_timeout = "0s" }',
            "limits.rpc_handshake_timeout_ns",
            5 * SECOND,
            "without effect: limits.rpc_handshake_timeout",
        ),
    ],
)
def test_what_consul_accepts(text: str, attribute: str, value: Any, warning: str) -> None:
    loaded = load(text)
    assert attrgetter(attribute)(loaded.config) == value
    assert [line[: len(warning)] for line in loaded.warnings] == ([warning] if warning else [])


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("bootstrap_expct = 3", "bootstrap_expect"),
        ('DataDir = "x"', "data_dir"),
        ("ui_confg { enabled = true }", "ui_config"),
        ("ports { htp = 1 }", "ports.http"),
        ("raft_logstore { wal { segment_size = 1 } }", "raft_logstore.wal.segment_size_mb"),
        ('default_policy = "deny"', "acl.default_policy"),
        ('acl { agent = "x" }', "acl.tokens.agent"),
        ("tls { verify_incoming = true }", "tls.defaults.verify_incoming"),
        ("acl { enable = true }", "acl.enabled"),
        ('dns_config { recursors = ["a"] }', "recursors"),
        ('service { name = "a" prot = 1 }', "port"),
        ('service { name = "a" check { intervall = "1s" } }', "interval"),
        ('check { name = "a" script = "x" }', "args"),
        ('watches = [{ type = "keyprefix" prefx = "a" args = ["x"] }]', "prefix"),
        ('watches = [{ type = "nodes" arg = ["x"] }]', "args"),
        ('watches = [{ type = "nodes" http_handler_config { methd = "x" } }]', "method"),
    ],
)
def test_a_misspelled_key_is_fatal_and_suggests_the_right_one(text: str, meant: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load(text)
    assert str(caught.value).endswith(f"; did you mean {meant}?")


def test_a_misspelled_flag_is_fatal_and_suggests_the_right_one() -> None:
    with pytest.raises(ConfigError, match=r"not defined: -retry_joins; did you mean -retry-join\?"):
        load_config(["-retry_joins=a"])


def test_a_key_like_no_other_has_no_suggestion() -> None:
    with pytest.raises(ConfigError, match=r"invalid config key quux$"):
        load("quux = 1")


def test_a_repeated_block_names_the_way_out() -> None:
    with pytest.raises(ConfigError, match='write "services" in place of "service"'):
        load('service { name = "a" } service { name = "b" }')
