"""Every configuration key has an effect, or a message says that it has none.

Each key is set to a value other than its default. This must change the settings that a part of the
agent is created with, or cause a warning or an error that names the key. Keys that are read later,
for example for each request, are in `SHOWN_BY` with the test that shows their effect.
"""

import re
from collections.abc import Iterator
from contextlib import chdir
from fnmatch import fnmatchcase
from operator import attrgetter
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from registry.agent.autopilot import configured_autopilot
from registry.agent.gossip.join import join_plans
from registry.agent.gossip.pool_settings import lan_settings, wan_settings
from registry.agent.local.anti_entropy import node_registration
from registry.agent.outbound.dialer import client_tls
from registry.agent.process.listen_sockets import configured_listeners
from registry.agent.roles.settings import network_settings, raft_settings
from registry.agent.telemetry.metrics import Metrics
from registry.config.address_templates import Interface
from registry.config.final_config import HostFacts
from registry.config.flags import AgentFlags
from registry.config.key_table import KEYS, OLD_NAMES, Key
from registry.config.loader import LoadedConfig, load_flags
from registry.config.merge import merged
from registry.config.unsupported_keys import ROWS
from registry.config.web_ui import serves_ui
from registry.features.dns.rules import Rules
from support.access.authorities import FileAuthority
from support.access.secure_agents import config_of

TESTS = Path(__file__).parents[2]
HOST = HostFacts("box", (Interface(name="eth0", address="10.0.0.5"),))

REFUSED_KEYS = {row.path for row in ROWS.values() if row.is_refused}

METRICS = Metrics(prefix="x", host="", filters=(), filter_default=True)

#: Values by kind of key, for keys that are not in `SAMPLES`.
BY_KIND: dict[str, Any] = {
    "string": "x",
    "int": 7,
    "uint": 7,
    "float": 7.5,
    "duration": "7s",
    "strings": ["x"],
    "map": {"x": "y"},
    "durations": {"x": "7s"},
    "open": {"x": "y"},
    "opens": [{"x": "y"}],
}

#: Values that the rules allow, and `False` for switches that are on by default.
SAMPLES: dict[str, Any] = {
    "acl.default_policy": "deny",
    "acl.down_policy": "deny",
    "acl_default_policy": "deny",
    "acl_down_policy": "deny",
    "addresses.dns": "127.0.0.2",
    "addresses.http": "127.0.0.2",
    "addresses.https": "127.0.0.2",
    "advertise_addr": "10.0.0.7",
    "advertise_addr_ipv4": "10.0.0.7",
    "advertise_addr_ipv6": "::7",
    "advertise_addr_wan": "10.0.0.7",
    "advertise_addr_wan_ipv4": "10.0.0.7",
    "advertise_addr_wan_ipv6": "::7",
    "autopilot.cleanup_dead_servers": False,
    "bind_addr": "127.0.0.2",
    "check": {"name": "x", "ttl": "1s"},
    "checks": [{"name": "x", "ttl": "1s"}],
    "client_addr": "127.0.0.2",
    "enable_agent_tls_for_checks": False,
    "dns_config.enable_additional_node_meta_txt": False,
    "dns_config.recursor_strategy": "random",
    "node_id": "11111111-2222-3333-4444-555555555555",
    "plugins.settings": {"x": {"y": 1}},
    "protocol": 3,
    "raft_protocol": 2,
    "reported_version": "1.20.1",
    "reconnect_timeout": "9h",
    "reconnect_timeout_wan": "9h",
    "serf_lan": "127.0.0.2",
    "serf_lan_allowed_cidrs": ["10.0.0.0/8"],
    "serf_wan": "127.0.0.2",
    "serf_wan_allowed_cidrs": ["10.0.0.0/8"],
    "server": False,
    "service": {"name": "x"},
    "services": [{"name": "x"}],
    "ui_config.metrics_proxy.add_headers": [{"name": "x"}],
    "watches": [{"type": "nodes", "args": ["x"]}],
}

#: Keys that are read later (for logs, responses or the exit), by the test that shows their effect.
SHOWN_BY = {
    "unit/agent/test_auto_reload.py::test_a_certificate_and_its_key_are_renewed_one_by_one": (
        "auto_reload_config auto_reload_config_coalesce_interval"
    ),
    "unit/agent/process/test_footprint.py::test_the_caches_of_the_store": "storage_cache_mb",
    "security/test_acl_datacenters.py::test_global_writes_go_to_the_primary_and_come_back": (
        "acl.enabled acl.default_policy acl.tokens.master acl.tokens.replication primary_datacenter"
    ),
    "security/test_acl_datacenters.py::test_secondaries_work_while_the_primary_is_down": (
        "acl.enable_token_replication"
    ),
    "security/test_acl_datacenters.py::test_former_key_names_mean_the_same": (
        "acl_datacenter acl_default_policy acl_master_token acl_replication_token "
        "enable_acl_replication acl_enable_key_list_policy"
    ),
    "security/test_authorizer.py::test_the_list_policy_covers_searches_and_streams": (
        "acl.enable_key_list_policy"
    ),
    "unit/features/kv/test_versions_api.py::test_the_setting_of_the_leader_applies_also_to_a_"
    "restored_snapshot": "kv_versions.prefixes kv_versions.versions_max",
    "unit/features/kv/test_versions_api.py::test_the_leader_deletes_the_versions_that_are_older_"
    "than_its_setting": "kv_versions.age_max",
    "unit/features/kv/test_versions_api.py::test_the_setting_limits_the_size_of_all_versions": (
        "kv_versions.bytes_max"
    ),
    "cluster/agent/test_agent_life.py::test_sighup_reloads_and_sigterm_ends_cleanly": "pid_file",
    "cluster/agent/test_certificates.py::test_a_reload_shows_the_renewed_certificate_and_refuses_a_"
    "broken_pair": "cert_file key_file",
    "cluster/commands/test_command_line.py::test_exec_on_many_nodes": "disable_remote_exec",
    "unit/features/external_checks/test_probers.py::test_no_probe_leaves_the_listed_networks": (
        "external_check_cidrs"
    ),
    "security/test_secret_values.py::test_registry_key_services": "secrets.key_service",
    "security/test_secret_values.py::test_rotation_and_a_missing_key": "secrets.key_file",
    "unit/agent/acl/test_resolver.py::test_permissions_are_kept_for_the_shortest_ttl": (
        "acl.token_ttl acl.policy_ttl acl.role_ttl acl_ttl"
    ),
    "unit/agent/acl/test_resolver.py::test_the_down_policy_decides_without_servers": (
        "acl.down_policy acl_down_policy"
    ),
    "unit/agent/acl/test_resolver.py::test_the_agent_master_token_needs_no_server": (
        "acl.tokens.agent_recovery acl.tokens.agent_master acl_agent_master_token"
    ),
    "unit/agent/acl/test_tokens.py::test_tokens_from_the_api_last_with_persistence": (
        "acl.enable_token_persistence"
    ),
    "unit/agent/acl/test_tokens.py::test_dns_and_watches_use_the_default_token": (
        "acl.tokens.default acl_token"
    ),
    "unit/agent/acl/test_tokens.py::test_the_node_and_remote_exec_use_the_agent_token": (
        "acl.tokens.agent acl_agent_token"
    ),
    "unit/agent/encryption/test_rules.py::test_a_caller_needs_a_certificate_of_the_authority": (
        "verify_incoming verify_incoming_rpc"
    ),
    "unit/agent/encryption/test_rules.py::test_a_dialler_verifies_the_server": (
        "ca_file ca_path verify_outgoing verify_server_hostname"
    ),
    "unit/agent/encryption/test_rules.py::test_both_sides_need_the_gossip_key": (
        "encrypt encrypt_verify_incoming encrypt_verify_outgoing"
    ),
    "unit/agent/encryption/test_rules.py::test_the_limits_of_the_server_port": (
        "limits.rpc_handshake_timeout limits.rpc_max_conns_per_client"
    ),
    "unit/agent/encryption/test_auto_encrypt.py::"
    "test_a_client_agent_gets_uses_and_renews_its_certificate": (
        "auto_encrypt.allow_tls auto_encrypt.dns_san auto_encrypt.ip_san auto_encrypt.tls"
    ),
    "unit/config/test_tls_block.py::test_each_listener_uses_its_own_keys": " ".join(
        path
        for path, key in KEYS.items()
        if path.startswith("tls.") and key.use == "core" and not key.members
    ),
    "unit/agent/acl/test_tokens.py::test_the_dns_token_serves_only_dns": "acl.tokens.dns",
    "unit/agent/acl/test_tokens.py::test_files_without_a_token_use_the_registration_token": (
        "acl.tokens.config_file_service_registration"
    ),
    "security/test_plugin_authority.py::"
    "test_a_client_agent_has_the_declared_permissions_that_its_token_has": "acl.tokens.plugins",
    "unit/agent/acl/test_tokens.py::test_the_initial_management_token": (
        "acl.tokens.initial_management"
    ),
    "unit/config/test_encryption.py::test_the_banner_follows_the_keyring_file": (
        "disable_keyring_file"
    ),
    "unit/agent/local/test_anti_entropy.py::test_a_restless_output_is_written_later": (
        "check_update_interval"
    ),
    "unit/agent/local/test_check_states.py::test_output_can_be_discarded": "discard_check_output",
    "unit/agent/local/test_check_states.py::test_the_agent_limits_all_outputs": (
        "check_output_max_size"
    ),
    "unit/agent/local/test_preparing.py::test_scripts_need_permission": (
        "enable_local_script_checks enable_script_checks"
    ),
    "unit/agent/test_identity.py::test_a_configured_id_must_match_the_store": ("node_id"),
    "unit/config/test_key_effects.py::test_the_request_rate_of_a_client_agent_is_limited": (
        "limits.rpc_rate limits.rpc_max_burst"
    ),
    "unit/agent/test_request_limits.py::test_a_server_limits_its_own_clients_until_a_reload": (
        "limits.request_limits.mode limits.request_limits.read_rate "
        "limits.request_limits.write_rate"
    ),
    "unit/config/test_key_effects.py::test_a_client_agent_waits_for_a_server_for_the_hold_time": (
        "performance.rpc_hold_timeout"
    ),
    "unit/config/test_key_effects.py::test_a_leaving_server_waits_for_the_drain_time": (
        "performance.leave_drain_time"
    ),
    "unit/config/test_key_effects.py::test_the_time_limit_of_a_blocking_read": (
        "default_query_time max_query_time"
    ),
    "unit/config/test_key_effects.py::test_names_of_metrics": (
        "telemetry.disable_hostname telemetry.filter_default telemetry.metrics_prefix"
    ),
    "unit/agent/telemetry/test_statsd.py::test_an_agent_sends_to_each_receiver": (
        "telemetry.statsd_address telemetry.statsite_address telemetry.dogstatsd_addr "
        "telemetry.dogstatsd_tags"
    ),
    "unit/agent/telemetry/test_exported.py::test_the_settings_of_names_and_of_the_host": (
        "telemetry.disable_compat_1.9 telemetry.enable_host_metrics"
    ),
    "unit/config/test_key_effects.py::test_the_log_file_is_rotated": (
        "log_rotate_bytes log_rotate_duration log_rotate_max_files"
    ),
    "unit/config/test_key_effects.py::test_the_owner_of_a_unix_socket": (
        "unix_sockets.group unix_sockets.mode unix_sockets.user"
    ),
    "unit/config/test_key_effects.py::test_which_signals_make_an_agent_leave": (
        "leave_on_terminate skip_leave_on_interrupt"
    ),
    "unit/plugins/test_log_engines.py::test_registry_log_engines": "log_engine",
    "cluster/discovery/test_absent_agents.py"
    "::test_an_agent_that_stays_away_is_removed": "restart_grace",
    "unit/config/test_key_effects.py::test_a_client_advertises_its_reconnect_timeout": (
        "advertise_reconnect_timeout"
    ),
    "engines/test_names.py::test_a_new_disk": "log_engine_name",
    "unit/config/test_loading.py::test_the_data_of_a_consul_server_is_never_ignored": "data_dir",
    "unit/agent/process/test_logs.py::test_configure_writes_to_the_configured_outputs": (
        "log_file log_json log_level"
    ),
    "unit/agent/process/test_logs.py::test_invalid_log_settings_are_named": (
        "enable_syslog syslog_facility"
    ),
    "unit/features/dns/test_server.py::test_how_old_an_answer_may_be": (
        "dns_config.allow_stale dns_config.max_stale"
    ),
    "unit/features/dns/test_reply_cache.py::test_how_long_views_answer_in_an_outage": (
        "dns_config.use_cache dns_config.cache_max_age"
    ),
    "unit/http/test_connections.py::test_a_client_over_its_connection_limit_gets_429": (
        "limits.http_max_conns_per_client"
    ),
    "unit/http/test_connections.py::test_the_size_of_a_head_is_configurable": (
        "http_config.max_header_bytes"
    ),
    "unit/http/test_connections.py::test_the_time_limits_of_heads_and_idle_connections_are_"
    "configurable": "http_config.read_header_timeout http_config.idle_timeout",
    "unit/http/endpoints/test_endpoints.py::test_cached_reads_can_be_disabled": (
        "http_config.use_cache"
    ),
    "unit/http/test_response_cache.py::test_a_repeated_request_runs_no_query": (
        "performance.response_cache_mb"
    ),
    "unit/agent/views/test_remote_views.py::test_the_memory_of_views_is_configurable": (
        "performance.view_cache_mb"
    ),
    "unit/http/endpoints/test_endpoints.py::test_profiles": "enable_debug",
    "unit/http/endpoints/test_endpoints.py::test_prometheus_text": (
        "telemetry.prometheus_retention_time"
    ),
    "unit/http/endpoints/test_endpoints.py::test_self_shows_the_network_coordinate": (
        "disable_coordinates"
    ),
    "unit/http/endpoints/test_kv.py::test_a_value_over_the_limit_is_rejected_before_it_is_read": (
        "limits.kv_max_value_size"
    ),
    "unit/features/console/test_panels.py::test_panels_are_under_the_path_of_the_ui": (
        "ui_config.content_path ui_config.dir"
    ),
    "unit/http/test_params.py::test_discovery_may_be_stale_by_configuration": (
        "discovery_max_stale"
    ),
    "unit/features/audit/test_audit_log.py::test_a_write_is_logged_with_its_origin": (
        "audit.enabled audit.sink"
    ),
    "unit/features/audit/test_audit_log.py::test_filters_exclude_lines": "audit.filter",
    "unit/features/acl/test_observe.py::test_observe_mode_allows_logs_and_counts": "acl.mode",
    "unit/features/acl/test_observe.py::test_recording_alone_opens_nothing": "acl.record_usage",
    "unit/http/test_rules.py::test_blocked_endpoints": "http_config.block_endpoints",
    "unit/http/test_rules.py::test_configured_headers_are_in_every_response": (
        "http_config.response_headers"
    ),
    "unit/http/test_rules.py::test_unprintable_characters_are_accepted_without_the_filter": (
        "disable_http_unprintable_char_filter"
    ),
    "unit/http/test_rules.py::test_writers_may_be_restricted_to_networks": (
        "http_config.allow_write_http_from"
    ),
    "unit/http/endpoints/test_session.py::test_the_minimum_ttl_is_configurable": "session_ttl_min",
    "unit/http/test_tls.py::test_a_silent_client_is_disconnected": (
        "limits.https_handshake_timeout"
    ),
    "unit/http/test_tls.py::test_tls_settings": (
        "tls_cipher_suites tls_min_version tls_prefer_server_cipher_suites verify_incoming_https"
    ),
    "unit/http/endpoints/test_txn.py::test_too_large_transactions": "limits.txn_max_req_len",
    "unit/http/test_allowed_hosts.py::test_a_write_needs_a_host_that_cannot_be_rebound": (
        "http_config.allowed_hosts"
    ),
}


@pytest.fixture(scope="module", autouse=True)
def _beside_an_authority(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Provide the `ca_file` that `load` names."""
    directory = tmp_path_factory.mktemp("authority")
    FileAuthority(directory)
    with chdir(directory):
        yield


def parts(loaded: LoadedConfig) -> dict[str, Any]:
    """Return the settings that the parts of an agent are created with."""
    config = loaded.config
    arguments = (config, "id", Path("/data"), METRICS)
    return {
        "definitions": (loaded.services, loaded.checks, loaded.watches),
        # Rules cannot be compared; they are made of values that are compared here anyway.
        "gossip": [replace(make(*arguments), rules=None) for make in (lan_settings, wan_settings)],
        "certificates of checks": client_tls(config),
        "joining": join_plans(config),
        "catalog": node_registration(config, "id"),
        "autopilot": configured_autopilot(config),
        "consensus": raft_settings(config),
        "rpc": network_settings(config, "id"),
        "dns": (Rules.from_config(config), config.listen_addresses("dns"), config.ports.dns),
        "http": (configured_listeners(config), serves_ui(config)),
        "plugins": config.plugins,
        "storage": config.engine_name,
    }


def load(values: dict[str, Any]) -> LoadedConfig:
    base: dict[str, Any] = {
        "acl": {"enabled": False},
        "server": True,
        "data_dir": "/nowhere",
        "ports": {"https": 8501},
        "ca_file": "trusted/ca.pem",
        "enable_agent_tls_for_checks": True,
    }
    return load_flags(AgentFlags(values=merged(base, values)), host=HOST)


def keys_to_test() -> list[Key]:
    """Return all keys except objects, and except members of lists of objects, which the list
    covers."""
    lists = tuple(f"{key.path}." for key in KEYS.values() if key.kind.startswith("objects"))
    return [key for key in KEYS.values() if key.kind != "object" and not key.path.startswith(lists)]


def setting(key: Key, value: Any) -> dict[str, Any]:
    for name in reversed(re.split(r"\.(?!\d)", key.path)):
        value = {name: value}
    assert isinstance(value, dict)
    return value


SHOWN = {key for keys in SHOWN_BY.values() for key in keys.split()}
SHOWN.add("release_dir")  # it needs -dev; test_directory_task.py shows its effect
#: test_key_verdicts.py covers the ignored keys.
OTHER_KEYS = [
    key
    for key in keys_to_test()
    if key.use != "ignored" and SHOWN.isdisjoint({key.path, OLD_NAMES.get(key.path)})
]


@pytest.mark.parametrize("key", OTHER_KEYS, ids=lambda key: key.path)
def test_a_key_has_an_effect_or_a_message(key: Key) -> None:
    loaded = load(setting(key, SAMPLES.get(key.path, BY_KIND.get(key.kind, True))))
    if not any(key.path in line for line in loaded.warnings):
        assert parts(loaded) != parts(load({})), f"{key.path} changes nothing, without a warning"


#: Keys that an operator sets to protect something.
SECURITY_KEYS = (
    *("acl*", "audit.*", "auto_*", "encrypt*", "limits.*", "secrets.*", "tls*", "verify_*"),
    *("*_file", "ca_path", "server_name", "disable_remote_exec"),
    *("http_config.allow_write_http_from", "http_config.block_endpoints"),
)
#: Keys among them whose absence leaves nothing open.
HARMLESS = {
    *("acl.disabled_ttl", "acl_disabled_ttl", "acl_enforce_version_8"),
    *("acl.tokens.managed_service_provider", "audit.rpc_enabled", "limits.rpc_client_timeout"),
    *(path for path in ROWS if path.startswith("auto_config.")),  # if not enabled
    *(path for path in ROWS if path.startswith("tls.")),  # for connections that are never made
    "server_name",
}


@pytest.mark.parametrize("pattern", SECURITY_KEYS)
def test_a_security_key_has_a_tested_effect_or_is_refused(pattern: str) -> None:
    """A warning, or a changed setting, is not enough for these keys."""
    keys = [key.path for key in keys_to_test() if fnmatchcase(key.path, pattern)]
    assert keys
    assert {OLD_NAMES.get(key, key) for key in keys} - SHOWN - REFUSED_KEYS - HARMLESS == set()


@pytest.mark.parametrize(("old", "new"), OLD_NAMES.items())
def test_a_former_name_sets_the_new_key(old: str, new: str) -> None:
    value = SAMPLES.get(new, BY_KIND.get(KEYS[new].kind, True))
    read = attrgetter(KEYS[new].attribute)
    expected = read(config_of(setting(KEYS[new], value)))
    assert read(config_of(setting(KEYS[old], value))) == expected != read(config_of({}))


@pytest.mark.parametrize("name", SHOWN_BY)
def test_the_tests_of_effects_exist(name: str) -> None:
    """They exist, in files that mention the keys."""
    file, _, function = name.partition("::")
    text = (TESTS / file).read_text()
    assert f"def {function}(" in text
    for key in SHOWN_BY[name].split():
        assert key in {each.path for each in keys_to_test()}
        assert key.rpartition(".")[2] in text
