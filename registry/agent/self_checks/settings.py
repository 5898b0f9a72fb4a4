"""Compares settings, keys and plugins between servers. They must agree, as any server may lead."""

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from operator import attrgetter

from registry.config.values import AgentConfig
from registry.plugins.collection import Plugins
from registry.rpc.security import RpcSecurity
from registry.values.findings import Finding
from registry.values.kv_versions import KvVersions
from registry.values.text.durations import format_duration
from registry.values.text.quote import quote

#: Settings whose values appear in findings. Never add a secret here.
_SHOWN = (
    "acl.enabled",
    "acl.mode",
    "acl.default_policy",
    "acl.down_policy",
    "acl.enable_key_list_policy",
    "acl.enable_token_replication",
    "auto_encrypt.allow_tls",
    "encrypt_verify_incoming",
    "encrypt_verify_outgoing",
    "primary_datacenter",
    "secrets.key_service",
    "tls.internal_rpc.verify_incoming",
    "tls.internal_rpc.verify_outgoing",
    "tls.internal_rpc.verify_server_hostname",
)

_AUTHORITIES = "their authorities"
_KEYS = "their gossip keys"
_PRIMARY = "the primary gossip key"
_VALIDATORS = "their validators"
_LEADER_PLUGINS = "the plugins that work on the leader"

_GOSSIP_REMEDY = "All servers need the same keys. `registry keyring -list` shows the keyrings."
_REMEDIES = {
    _AUTHORITIES: "Give all servers the same `ca_file`, and run `registry reload` on each.",
    _KEYS: _GOSSIP_REMEDY,
    _PRIMARY: _GOSSIP_REMEDY,
    _VALIDATORS: "Only the leader's validators check writes. Install their plugins on every "
    "server, and list them in `plugins.require`.",
    _LEADER_PLUGINS: "A plugin stops working when a server without it becomes the leader. Give "
    "every server the plugin and its settings.",
}
_REMEDY = "Give all servers the same value, and restart those that change, one at a time."


def shared_settings(config: AgentConfig, security: RpcSecurity) -> dict[str, str]:
    """Return the settings that this server runs with, which may differ from its current files."""
    keys = security.lan_keys()
    tls = security.rules.dialling
    return {
        **{name: str(attrgetter(name)(config)).lower() for name in _SHOWN},
        "secrets.key_file": "set" if config.secrets.key_file else "none",
        "kv_versions": _versions_text(config.kv_versions),
        _AUTHORITIES: _digest(tls.get_ca_certs(binary_form=True) if tls else ()),
        _KEYS: _digest(keys),
        _PRIMARY: _digest(keys[:1]),
    }


def plugin_settings(plugins: Plugins) -> dict[str, str]:
    """Describe the plugins that affect this server's work as leader, like `shared_settings`."""
    validators = (f"{each.name} (prefix {quote(each.prefix)})" for each in plugins.kv_validators())
    working = filter(plugins.is_configured, plugins.records("registry_leader_tasks"))
    return {
        _VALIDATORS: ", ".join(sorted(validators)) or "none",
        _LEADER_PLUGINS: ", ".join(sorted(each.name for each in working)) or "none",
    }


def _versions_text(given: KvVersions) -> str:
    values = {
        "prefixes": ",".join(map(quote, sorted(set(given.prefixes)))),
        "versions_max": given.versions_max,
        "age_max": given.age_max_ns and format_duration(given.age_max_ns),
        "bytes_max": given.bytes_max,
    }
    return " ".join(f"{name}={value}" for name, value in values.items() if value) or "not set"


def _digest(items: Iterable[bytes]) -> str:
    digests = sorted({hashlib.sha256(each).digest() for each in items})
    return f"digest {hashlib.sha256(b''.join(digests)).hexdigest()[:8]}" if digests else "none"


def differences(by_server: Mapping[str, Mapping[str, str]]) -> Iterator[Finding]:
    """Report settings that differ between servers. Skip servers too old to have a setting."""
    servers: dict[str, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
    for server, settings in sorted(by_server.items()):
        for name, value in settings.items():
            servers[name][value].append(server)
    for name, by_value in servers.items():
        if len(by_value) > 1:
            groups = "; ".join(f"{value} on {', '.join(it)}" for value, it in by_value.items())
            yield Finding(
                check="settings",
                severity="warning",
                text=f"The servers differ in {name}: {groups}.",
                remedy=_REMEDIES.get(name, _REMEDY),
            )
