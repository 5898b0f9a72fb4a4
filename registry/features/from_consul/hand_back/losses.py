"""Finds the settings and data that Consul would reject or lose if it replaced this agent.

Whatever is not known to be Consul's is reported, so a new feature needs no entry here. Settings
and the definitions in files are judged by `consul validate`; `watches` and `formats` list the rest.
"""

import asyncio
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Literal

from registry.agent.facade import AgentFacade
from registry.agent.local.definition_records import service_checks
from registry.agent.records import FROM_FILE
from registry.config.files import ConfigSource
from registry.config.flags import AgentFlags
from registry.config.formats import FORMATS
from registry.config.loader import LoadedConfig, examine_flags
from registry.errors import StorageError
from registry.features.from_consul.hand_back.formats import can_run, lost_members
from registry.features.from_consul.hand_back.keeper import Records
from registry.features.from_consul.hand_back.responses import Finding
from registry.features.from_consul.hand_back.validation import InstalledConsul, is_for_plugins
from registry.features.from_consul.hand_back.watches import unknown_parts
from registry.runtime.tasks import wait_despite_cancellation
from registry.state.backup.consul.versions import OLDEST, Version
from registry.values.catalog import CRITICAL, PASSING
from registry.values.text.quote import first_few
from registry.values.text.suffixes import format_suffix

#: Maps the topic of a finding to its level, text and remedy. "warning" means that data is lost.
_TOPICS: dict[str, tuple[Literal["note", "warning", "blocker"], str, str]] = {
    "watches": (
        "blocker",
        "Consul does not start with these parts of watches",
        "Remove them. Consul's handlers are scripts and HTTP.",
    ),
    "config-files": (
        "warning",
        "Consul does not read these files",
        "Convert them to HCL or JSON.",
    ),
    "suffix-case": (
        "blocker",
        "Consul will skip these files, because their extensions are not in lower case",
        "Rename them to end in .hcl or .json.",
    ),
    "check-types": (
        "warning",
        "Consul cannot run these checks, so they stay critical",
        "Replace or deregister them.",
    ),
    "definition-fields": (
        "warning",
        "Consul does not have these fields",
        "Register the services and checks again without them.",
    ),
    "plugin-services": (
        "warning",
        "these services of plugins end",
        "Register them over HTTP or in a file.",
    ),
    "agent-tokens": (
        "warning",
        "Consul will lack these tokens, which were set over HTTP",
        "Put them into acl.tokens.",
    ),
    "check-states": (
        "note",
        "as at each of its starts, Consul makes these checks critical until their next result",
        "Their services leave discovery for up to an interval, and sessions that depend on them "
        "end.",
    ),
    "streaming": (
        "note",
        "until Consul's first election, a blocking health query that times out gets an empty "
        "list, unless this is false",
        "Set it in the files that both programs read, and on clients where new watchers may begin.",
    ),
}

_NAMES_SHOWN = 20

_STREAMING = "use_streaming_backend"


class Examiner:
    """Examines whether Consul can replace this agent. Runs one Consul process at a time."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()

    async def examine(self, agent: AgentFacade) -> tuple[str, list[Finding]]:
        """Return the installed Consul's version ("" if it cannot be run) and the findings."""
        async with self._lock:
            loop = asyncio.get_running_loop()
            running = loop.run_in_executor(None, _examine, agent, Records.of(agent.local))
            return await wait_despite_cancellation(running)


def _examine(agent: AgentFacade, records: Records) -> tuple[str, list[Finding]]:
    loaded, sources, _, _ = examine_flags(agent.process.flags, agent.plugins)
    try:
        consul = InstalledConsul(Path(agent.config.data_dir))
        findings = list(consul.findings(agent.node_name, agent.process.flags, sources))
    except (StorageError, OSError) as error:
        text = f"On {agent.node_name}, the configuration cannot be validated: {error}."
        return "", [Finding("blocker", "program", text, "")]
    findings += _losses(agent, records, loaded, sources, consul.version)
    return ".".join(map(str, consul.version)), findings


def _losses(
    agent: AgentFacade,
    records: Records,
    loaded: LoadedConfig,
    sources: Sequence[ConfigSource],
    version: Version,
) -> Iterator[Finding]:
    kept = records.kept(agent.config.data_dir)
    kept_ids = {each.definition.id for each in kept.services}
    found = [
        *_of_configuration(agent.process.flags, sources, version),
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
    for topic, (level, text, remedy) in _TOPICS.items():
        if names := sorted(name for of, name in found if of == topic):
            listed = first_few(names, _NAMES_SHOWN)
            yield Finding(level, topic, f"On {agent.node_name}, {text}: {listed}.", remedy)


def _of_configuration(
    flags: AgentFlags, sources: Sequence[ConfigSource], version: Version
) -> Iterator[tuple[str, str]]:
    """Find the problems in the configuration that `consul validate` does not notice."""
    for source in sources:
        path = Path(source.name)
        # Unlike the agent, Consul compares suffixes by case.
        is_read = path.suffix in FORMATS or flags.config_format
        if path.is_file() and not is_read:
            if not is_for_plugins(source):
                topic = "suffix-case" if format_suffix(path) in FORMATS else "config-files"
                yield topic, source.name
            continue
        for where, watch in source.decoded.definitions.get("watches", ()):
            for part in unknown_parts(watch, version):
                yield "watches", f"{part} in {source.locate(where)}"


def _streams(sources: Sequence[ConfigSource], version: Version) -> bool:
    """Whether Consul would use streaming, which answers empty lists until it has seen a leader."""
    is_on = version >= (1, 10)
    for source in sources:
        is_on = source.written().get(_STREAMING, is_on)
    return is_on


def _of_checks(
    records: Records, loaded: LoadedConfig, version: Version
) -> Iterator[tuple[str, str]]:
    embedded = {check.id for service in loaded.services for check in service_checks(service)}
    for check in records.checks:
        is_filed = check.source == FROM_FILE
        definition = check.definition
        is_restored = definition.ttl_ns and definition.id not in embedded
        keeps_state = is_restored or (is_filed and definition.status == PASSING)
        if not can_run(check, version):
            if not is_filed:  # `consul validate` reports the checks in configuration files
                yield "check-types", f"check {definition.id} ({check.type_name})"
        elif (check.status != CRITICAL or check.awaits_state) and not keeps_state:
            yield "check-states", definition.id


def _of_fields(records: Records, version: Version) -> Iterator[tuple[str, str]]:
    for group in records.services, records.checks:
        for each in group:
            for name in lost_members(each, version) if each.source != FROM_FILE else ():
                yield "definition-fields", f"{name} of {each.definition.id}"


def _lost_tokens(agent: AgentFacade, version: Version) -> Iterator[str]:
    stored_since = {
        "default": OLDEST,
        "agent": OLDEST,
        "replication": OLDEST,
        "agent_recovery": (1, 11),
        "config_file_service_registration": (1, 15),
        "dns": (1, 17),
    }
    is_stored = agent.config.acl.enable_token_persistence
    for kind in agent.acl.tokens.replaced_kinds():
        is_known = kind in stored_since and version >= stored_since[kind]
        if kind != "plugins" and not (is_stored and is_known):  # Consul needs none for plugins
            yield kind
