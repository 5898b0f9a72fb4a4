"""Finds what a Consul in this agent's place could not run, or would lose."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

from registry.agent.facade import AgentFacade
from registry.agent.local.preparing import service_checks
from registry.agent.records import FROM_FILE
from registry.config.files import ConfigSource
from registry.config.loading import LoadedConfig, examine_flags
from registry.features.from_consul.hand_back.answers import Loss
from registry.features.from_consul.hand_back.formats import can_run, lost_members
from registry.features.from_consul.hand_back.keeper import Records
from registry.state.backup.consul.versions import Version
from registry.values.catalog import CRITICAL, PASSING
from registry.values.quote import first_few

#: The configuration keys and sections that no version of Consul has.
OWN_KEYS = (
    "acl.mode",
    "acl.record_usage",
    "acl.tokens.plugins",
    "audit.filter",
    "auto_reload_config_coalesce_interval",
    "external_check_cidrs",
    "feature_level_max",
    "http_config.allowed_hosts",
    "http_config.protocol",
    "log_engine",
    "log_engine_name",
    "performance.response_cache_mb",
    "performance.view_cache_mb",
    "plugins",
    "reported_version",
    "restart_grace",
    "secrets",
    "storage_cache_mb",
    "storage_engine",
)

#: The text and the remedy, by topic.
_WARNINGS = {
    "config-keys": (
        "Consul does not start with these settings",
        "Give it a configuration without them, and try that with `consul validate`.",
    ),
    "config-files": ("Consul does not read these files", "Give it their content as HCL or JSON."),
    "check-types": (
        "Consul cannot run these checks, so they stay critical",
        "Replace or deregister them.",
    ),
    "definition-fields": (
        "Consul does not have these fields",
        "Make sure that nothing depends on them.",
    ),
    "plugin-services": ("these services of plugins end", "Register them over HTTP or in a file."),
    "check-states": (
        "as at each of its starts, Consul makes these checks critical until their next result",
        "Their services leave discovery for up to an interval, and sessions that depend on them "
        "end.",
    ),
    "streaming": (
        "until Consul's first election, a blocking health query that times out gets an empty "
        "list, unless this is false",
        "Set it in the files that both programs read, and on clients where new watchers may begin.",
    ),
    "agent-tokens": (
        "Consul will lack these tokens, which were set over HTTP",
        "Put them into acl.tokens.",
    ),
}

_NAMES_SHOWN = 20

_STREAMING = "use_streaming_backend"


def losses_of(agent: AgentFacade, records: Records, version: Version) -> list[Loss]:
    """Blocks: it reads the configuration files."""
    kept = records.kept(agent.config.data_dir)
    kept_ids = {each.definition.id for each in kept.services}
    loaded, sources, _, _ = examine_flags(agent.flags, agent.plugins)
    found = [
        *_of_configuration(agent, loaded, sources),
        *_of_checks(kept, loaded, version),
        *_of_fields(kept, version),
        *(("agent-tokens", kind) for kind in _lost_tokens(agent, version)),
        *(
            ("plugin-services", each.definition.id)
            for each in records.services
            if each.definition.id not in kept_ids
        ),
    ]
    if agent.config.server and _streams(sources, version):
        found.append(("streaming", _STREAMING))
    return [
        Loss(
            "warning",
            topic,
            f"On {agent.node_name}, {text}: {first_few(names, _NAMES_SHOWN)}.",
            remedy,
        )
        for topic, (text, remedy) in _WARNINGS.items()
        if (names := sorted(name for of, name in found if of == topic))
    ]


def _of_configuration(
    agent: AgentFacade, loaded: LoadedConfig, sources: Sequence[ConfigSource]
) -> Iterator[tuple[str, str]]:
    if agent.flags.plugin_dirs:
        yield "config-keys", "-plugin-dir"
    for watch in loaded.watches:
        if watch.plugin_handler:
            yield "config-keys", f"the watch handler {watch.plugin_handler}"
    for source in sources:
        path = Path(source.name)
        if (
            path.is_file()
            and path.suffix not in (".json", ".hcl")
            and not agent.flags.config_format
        ):
            yield "config-files", source.name
            continue
        for key in source.written():
            if any(f"{key}.".startswith(f"{own}.") for own in OWN_KEYS):
                yield "config-keys", f"{key} ({source.locate(key)})"


def _streams(sources: Sequence[ConfigSource], version: Version) -> bool:
    """Consul holds a subscription until it has seen a leader, and answers from the empty view."""
    is_on = version >= (1, 10)
    for source in sources:
        is_on = source.written().get(_STREAMING, is_on)
    return is_on


def _of_checks(
    records: Records, loaded: LoadedConfig, version: Version
) -> Iterator[tuple[str, str]]:
    embedded = {check.id for service in loaded.services for check in service_checks(service)}
    for check in records.checks:
        is_filed, definition = check.source == FROM_FILE, check.definition
        is_restored = definition.ttl_ns and definition.id not in embedded
        keeps_state = is_restored or (is_filed and definition.status == PASSING)
        if not can_run(check, version):
            name = f"check {definition.id} ({check.type_name})"
            yield "config-keys" if is_filed else "check-types", name
        elif (check.status != CRITICAL or check.awaits_state) and not keeps_state:
            yield "check-states", definition.id


def _of_fields(records: Records, version: Version) -> Iterator[tuple[str, str]]:
    for group in records.services, records.checks:
        for each in group:
            topic = "config-keys" if each.source == FROM_FILE else "definition-fields"
            for name in lost_members(each, version):
                yield topic, f"{name} of {each.definition.id}"


def _lost_tokens(agent: AgentFacade, version: Version) -> Iterator[str]:
    stored_since = {
        "agent_recovery": (1, 11),
        "config_file_service_registration": (1, 15),
        "dns": (1, 17),
    }
    is_stored = agent.config.acl.enable_token_persistence
    for kind in agent.tokens.replaced_kinds():
        if kind != "plugins" and (not is_stored or version < stored_since.get(kind, ())):
            yield kind
