"""Keys for functions that this program does not have.

A key that should protect something is rejected: an agent that ignored it would be open while its
operator believes that it is protected. Other keys cause a warning. A key that disables a function,
such as `acl.enabled = false`, is accepted silently.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from fnmatch import fnmatchcase
from operator import attrgetter
from typing import Any

from registry.config.key_table import KEYS, OLD_NAMES
from registry.config.mistakes import KeyProblem
from registry.config.values import AgentConfig

_NO_AUTO_CONFIG = (
    "servers do not hand out configuration; use auto_encrypt for certificates, and give each agent"
    " its token and the gossip key"
)
_NO_TLS_BLOCK = (
    "this block is not read; write ca_file, cert_file, key_file, verify_incoming, verify_outgoing,"
    " verify_server_hostname and tls_min_version at the top level"
)
_NEVER_DISABLED = "an agent never turns its access control off by itself; remove the key"
_NO_PROVIDER = "there are no tokens for service providers; use acl.tokens.master"
_NO_TOPOLOGY = (
    "they belong to the topology view of the service mesh, which the web UI does not have"
)
_ACL_OFF = "access control is off"
_NO_SINK = "metrics are not sent there; let Prometheus fetch them, or a plugin send them"

#: Keys that are rejected if they are set, and the reason.
REFUSED = {
    **{
        path: _NO_AUTO_CONFIG
        for path, key in KEYS.items()
        if path.startswith("auto_config.") and not key.members
    },
    "tls": _NO_TLS_BLOCK,
    "acl.disabled_ttl": _NEVER_DISABLED,
    "acl_disabled_ttl": _NEVER_DISABLED,
    "acl.msp_disable_bootstrap": _NO_PROVIDER,
    "acl.tokens.managed_service_provider": _NO_PROVIDER,
}

#: Patterns of keys that have no effect, and the reason.
WITHOUT_EFFECT = {
    "acl.*": _ACL_OFF,
    "cache.*": "the cache of this agent has no such limits",
    "disable_anonymous_signature": "no update check is ever made",
    "disable_host_node_id": "node ids are always random",
    "disable_update_check": "no update check is ever made",
    "dns_config.cache_max_age": "DNS answers are never cached",
    "dns_config.use_cache": "DNS answers are never cached",
    "primary_datacenter": _ACL_OFF,
    "snapshot_agent*": "there is no snapshot agent; run `registry snapshot save` at intervals",
    "telemetry.circonus_*": _NO_SINK,
    "telemetry.dogstatsd_*": _NO_SINK,
    "telemetry.stats*_address": _NO_SINK,
    "ui_config.dashboard_url_templates*": _NO_TOPOLOGY,
    "ui_config.metrics_*": _NO_TOPOLOGY,
}


def refused_keys(written: Mapping[str, Any]) -> Iterator[KeyProblem]:
    """Yield an error for each key that this program must not ignore.

    `written` has the values of all sources by path.
    """
    for path in sorted(written.keys() & REFUSED.keys()):
        if not written[path]:
            continue
        yield KeyProblem(path, f"{path}: {REFUSED[path]}")
    if "acl.enabled" not in written and not written.get("acl_datacenter"):
        for path in ("acl.default_policy", "acl_default_policy"):
            if written.get(path) == "deny":
                yield KeyProblem(path, f"{path}: nothing is denied without acl.enabled = true")


def keys_without_effect(written: Mapping[str, Any], config: AgentConfig) -> list[str]:
    """Return one warning per reason, which names all keys that have no effect for that reason.

    `config` is the final configuration.
    """
    by_reason: dict[str, list[str]] = {}
    for path in sorted(written):
        reason = _reason(OLD_NAMES.get(path, path))
        if reason == _ACL_OFF and config.acl.enabled:
            continue
        if reason and path not in REFUSED and _is_set(path, written, config):
            by_reason.setdefault(reason, []).append(path)
    return [f"without effect: {', '.join(paths)}: {why}" for why, paths in by_reason.items()]


def ignored_key_warnings(paths: Collection[str]) -> Iterator[str]:
    """Yield one line for all constants, one for all mesh keys, and one for each Enterprise key."""
    if own := sorted(path for path in paths if KEYS[path].use == "own"):
        yield f"constants of the program cannot be changed: {', '.join(own)}"
    if mesh := sorted(path for path in paths if KEYS[path].use == "mesh"):
        yield f"service mesh configuration is accepted and ignored: {', '.join(mesh)}"
    for path in sorted({_topmost(path) for path in paths if KEYS[path].use == "ent"}):
        yield f'"{path}" is a Consul Enterprise configuration and will have no effect'


def _topmost(path: str) -> str:
    """Return the highest key of the same use above `path`, so that an object is named once."""
    above = path.rpartition(".")[0]
    return _topmost(above) if above and KEYS[above].use == KEYS[path].use else path


def _reason(path: str) -> str:
    # Compare the start first: `fnmatchcase` compiles each pattern, which delays an agent's start.
    keys = (key for key in WITHOUT_EFFECT if path.startswith(key.partition("*")[0]))
    return next((WITHOUT_EFFECT[key] for key in keys if fnmatchcase(path, key)), "")


def _is_set(path: str, written: Mapping[str, Any], config: AgentConfig) -> bool:
    """Return whether the key is set to a value other than its default."""
    if path == "primary_datacenter":
        return config.primary_datacenter != config.datacenter
    key = KEYS.get(OLD_NAMES.get(path, path))
    if key is None or not key.attribute:
        return bool(written[path])
    value_in = attrgetter(key.attribute)
    return bool(value_in(config) != value_in(AgentConfig()))
