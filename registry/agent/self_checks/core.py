"""The self-checks of the core."""

from __future__ import annotations

import asyncio
import os
import shutil
from functools import partial

from registry.agent.facade import AgentFacade
from registry.agent.self_checks.tls import rejected_certificate
from registry.agent.self_checks.tokens import TokenCheck
from registry.calls.cluster import FactsCall
from registry.errors import ConfigError, RegistryError, Rejected
from registry.hooks import SelfCheck
from registry.plugin_api import EXPECTED_KEY
from registry.runtime.wall_clock import now_ms
from registry.server.datacenters import RemoteBackend
from registry.server.secrets.findings import undecryptable, unshared_keys
from registry.server.server import Server
from registry.state.indexes import last_indexes
from registry.state.kv import get_entry
from registry.state.plugin_store import plugins_with_key
from registry.values.findings import LOG_ENGINE, RESTART, ROTATIONS_PREFIX, TLS, Finding
from registry.values.times import time_text

DISK_VARIABLE, DISK_PERCENT_MAX = "REGISTRY_DISK_WARNING_PERCENT", 90

#: The time limit for another datacenter, which is within that of the check.
DATACENTER_S = 1.5

#: An operator may have no snapshot, so the notice of lost data must end by itself.
LOST_DATA_NOTICE_MS = 3_600_000


def core_checks(server: Server) -> list[SelfCheck]:
    """Each `run` receives the `AgentFacade`."""
    return [
        SelfCheck(name="agents", run=partial(silent_agents, server), where="leader"),
        SelfCheck(name="datacenters", run=partial(datacenters, server)),
        SelfCheck(name="disk", run=disk),
        SelfCheck(name="freeze", run=partial(frozen, server)),
        SelfCheck(name=LOG_ENGINE, run=log_engine),
        SelfCheck(name="lost-data", run=partial(lost_data, server), where="leader"),
        SelfCheck(name="plugins", run=partial(lost_plugins, server), where="leader"),
        SelfCheck(name=RESTART, run=restart),
        SelfCheck(name="rotations", run=partial(rotations, server), where="leader"),
        SelfCheck(name="secrets", run=lambda it: undecryptable(server.key_trials, it.node_name)),
        SelfCheck(
            name="secrets-keys", run=lambda _: unshared_keys(server.key_trials), where="leader"
        ),
        SelfCheck(name=TLS, run=partial(rejected_certificate, server)),
        SelfCheck(name="tokens", run=TokenCheck(server).run, where="leader"),
    ]


async def datacenters(server: Server, agent: AgentFacade) -> list[Finding]:
    async def error_of(name: str) -> str | None:
        try:
            async with asyncio.timeout(DATACENTER_S):
                facts = await RemoteBackend(name, server.datacenters.relay).ask(FactsCall())
        except (RegistryError, TimeoutError) as error:
            return str(error) or "no answer in time"
        return None if facts.leader_address else "it has no leader"

    names = [it.name for it in await server.datacenters.known() if it.name != agent.datacenter]
    return [
        Finding(
            severity="warning",
            text=f"{agent.node_name} cannot use the datacenter {name}: {error}.",
            remedy="Run `registry status` there. Both need the other's CA and RPC port. If it is "
            "gone for good, run `registry force-leave NODE.DATACENTER` for its servers.",
        )
        for name, error in zip(names, await asyncio.gather(*map(error_of, names)), strict=True)
        if error
    ]


async def disk(agent: AgentFacade) -> list[Finding]:
    if agent.config.dev_mode or not agent.config.data_dir:
        return []
    limit = os.environ.get(DISK_VARIABLE) or str(DISK_PERCENT_MAX)
    if not limit.isdecimal():
        raise Rejected(f"{DISK_VARIABLE} must be a whole number")
    usage = await asyncio.to_thread(shutil.disk_usage, agent.config.data_dir)
    percent = 100 * usage.used // (usage.used + usage.free or 1)  # without the reserve of root
    finding = Finding(
        severity="warning",
        text=f"The disk of {agent.node_name} is {percent}% full, with {usage.free >> 20} MiB free.",
        remedy="Free or add space for its data directory: a full disk stops a server.",
    )
    return [finding] if percent >= int(limit) else []


async def frozen(server: Server, agent: AgentFacade) -> list[Finding]:
    freeze = server.machine.freeze
    state = "is frozen" if freeze.stage == "frozen" else "has handed over its data"
    finding = Finding(
        severity="critical",
        text=f"The server {agent.node_name} {state}, and is not accepting writes.",
        remedy="Repeat `registry to-consul run` to finish the switch, or see `to-consul abort`.",
        is_public=True,
    )
    return [finding] if freeze.is_on else []


async def restart(agent: AgentFacade) -> list[Finding]:
    if agent.config.dev_mode and not agent.has_failed_reload:
        return []
    try:
        await asyncio.to_thread(agent.validate_files)
    except ConfigError as error:
        # Only the places, because a reason may quote a secret.
        places = dict.fromkeys(
            " in ".join(filter(None, (each.field, each.file))) or "its files"
            for each in error.errors
        )
        finding = Finding(
            severity="warning",
            text=f"{agent.node_name} would fail to restart, because of {', '.join(places)}.",
            remedy="Keep it running, and fix that. For the reason, run `registry validate PATH...` "
            "on its host, with its configuration files and directories.",
        )
        return [finding]
    return []


async def log_engine(agent: AgentFacade) -> list[Finding]:
    log, name = agent.own_log_status(), agent.node_name
    if not (log and log.is_on_engine and log.problem):
        return []
    what = "waits for its log in" if log.waiting else "cannot use the log engine"
    text = f"The server {name} {what} {log.engine}: {log.problem.rstrip('.')}."
    remedy = "See `registry docs engines`."
    return [Finding(check=LOG_ENGINE, severity="warning", text=text, remedy=remedy)]


async def lost_plugins(server: Server, agent: AgentFacade) -> list[Finding]:
    records = agent.plugins.records("registry_leader_tasks")
    running = {each.name for each in records if agent.plugins.is_configured(each)}
    return [
        Finding(
            severity="warning",
            text=f'The plugin "{name}" has stopped: the leader lacks it or its settings.',
            remedy="Install and configure it on every server. To stop it on purpose, add it to "
            "plugins.disable.",
        )
        for name in plugins_with_key(server.machine.reader, EXPECTED_KEY)
        if name not in running and name not in agent.config.plugins.disable
    ]


async def lost_data(server: Server, agent: AgentFacade) -> list[Finding]:
    at_ms = last_indexes(server.machine.reader).rebuilt_ms
    if abs(now_ms() - at_ms) >= LOST_DATA_NOTICE_MS:
        return []
    finding = Finding(
        severity="warning",
        text=f"Blank servers replaced a former cluster at {time_text(at_ms)}. Its keys, tokens, "
        "external instances and weights are gone, and all drains have ended. "
        "This notice lasts for an hour.",
        remedy="Run `registry snapshot restore`, or write them again. Agents log each lost "
        "drain. An agent whose token is lost cannot register its services until the token "
        "exists again.",
        is_public=True,
    )
    return [finding]


async def silent_agents(server: Server, agent: AgentFacade) -> list[Finding]:
    return [
        Finding(
            severity="warning",
            text=f"{name} gossips but cannot reach the leader, so its dead instances stay listed.",
            remedy="`registry status` on its host shows the error. For a TLS error, give it the "
            "current ca_file and certificate, and reload. Otherwise open the servers' RPC "
            "port.",
            node=name,
            is_public=True,
        )
        for name in sorted(server.syncs.silent_agents())
    ]


async def rotations(server: Server, agent: AgentFacade) -> list[Finding]:
    """A note from a snapshot does not count: its rotation may have ended since."""
    return [
        Finding(
            severity="warning",
            text=f"`registry rotate {kind}` has not finished, so the old key may still be valid.",
            remedy="If it is not still running, run it again in the same directory. If you have "
            f"finished by hand, run `registry kv delete {ROTATIONS_PREFIX}{kind}`.",
        )
        for kind in ("ca", "gossip", "secrets")
        if (note := get_entry(server.machine.reader, f"{ROTATIONS_PREFIX}{kind}".encode()))
        if note.modify_index > server.machine.restore_index and note.flags <= now_ms()
    ]
