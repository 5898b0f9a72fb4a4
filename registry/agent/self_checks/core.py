"""The self-checks of the core."""

import asyncio
import shutil
import time
from functools import partial

from registry.agent.caller import Caller
from registry.agent.gossip.pools import Pools
from registry.agent.process.startup import error_places
from registry.agent.self_checks.cluster import answers_of_two_sides, separate_servers, two_sides
from registry.agent.self_checks.declaration import agent_check
from registry.agent.self_checks.findings_reader import log_engine
from registry.agent.self_checks.tls import rejected_certificate
from registry.agent.self_checks.tokens import TokenCheck
from registry.calls.cluster import FactsCall
from registry.calls.syncs import FILE_KIND, PLUGIN_KIND, WATCH_KIND
from registry.errors import ConfigError, RegistryError, Rejected
from registry.hooks import SelfCheck
from registry.membership.agent_tags import FAILING_TAG
from registry.runtime import start_state
from registry.server.secrets.self_checks import undecryptable, unshared_keys
from registry.server.server import Server
from registry.values.findings import FIX_FILES, LOG_ENGINE, RESTART, TLS, Finding
from registry.values.members import MemberStatus
from registry.values.text.quote import quote

DISK_VARIABLE = "REGISTRY_DISK_WARNING_PERCENT"
DISK_PERCENT_MAX = 90

#: Time limit for reaching another datacenter. It is shorter than the limit of the whole check.
DATACENTER_S = 1.5

#: How long a validator is still reported after it was paused or too busy.
PAUSE_REPORTED_S = 60.0


def core_checks(server: Server, pools: Pools) -> list[SelfCheck]:
    """Return the core's self-checks."""
    return [
        agent_check(name="agents", run=partial(agents, server), where="leader"),
        agent_check(name="clock", run=partial(wrong_clock, server)),
        agent_check(name="cluster", run=partial(separate_servers, server, pools)),
        agent_check(name="datacenters", run=partial(datacenters, server)),
        agent_check(name="disk", run=disk),
        agent_check(name="files", run=partial(faulty_files, server), where="leader"),
        agent_check(name="freeze", run=partial(frozen, server)),
        agent_check(name="keys", run=partial(several_keys, server)),
        agent_check(name="leaders", run=partial(two_sides, server)),
        agent_check(name=LOG_ENGINE, run=log_engine),
        agent_check(name="log-engine-space", run=partial(filling_engine, server)),
        agent_check(name="plugin-versions", run=plugin_versions),
        agent_check(name=RESTART, run=restart),
        agent_check(
            name="secrets",
            run=lambda it: undecryptable(server.decryption_checks, it.agent.node_name),
        ),
        agent_check(
            name="secrets-keys",
            run=lambda _: unshared_keys(server.decryption_checks),
            where="leader",
        ),
        agent_check(name="state", run=partial(incoming_state, server)),
        agent_check(name="tasks", run=partial(failing_tasks, server)),
        agent_check(name=TLS, run=partial(rejected_certificate, server)),
        agent_check(name="tokens", run=TokenCheck(server).run, where="leader"),
        agent_check(name="validators", run=slow_validators, where="leader"),
    ]


async def wrong_clock(server: Server, caller: Caller) -> list[Finding]:
    if (error := await server.clock.difference()) is None:
        return []
    finding = Finding(
        severity="warning",
        text=f"The clock of {caller.agent.node_name} is {error}.",
        remedy="Compare `date -u` on the servers, and repair the time synchronization (NTP) where "
        "it is wrong. Tokens and drains expire by the leader's clock.",
    )
    return [finding]


async def datacenters(server: Server, caller: Caller) -> list[Finding]:
    answers = await server.datacenters.ask_others(FactsCall(), DATACENTER_S)
    errors = {
        name: str(answer) if isinstance(answer, RegistryError) else "it has no leader"
        for name, answer in answers.items()
        if isinstance(answer, RegistryError) or not answer.leader_address
    }
    return [
        Finding(
            severity="warning",
            text=f"{caller.agent.node_name} cannot use the datacenter {name}: {error}.",
            remedy="Run `registry status` there. Both need the other's CA and RPC port.",
        )
        for name, error in errors.items()
    ]


async def disk(caller: Caller) -> list[Finding]:
    agent = caller.agent
    if agent.config.dev_mode or not agent.config.data_dir:
        return []
    limit = start_state.environment().get(DISK_VARIABLE) or str(DISK_PERCENT_MAX)
    if not limit.isdecimal():
        raise Rejected(f"{DISK_VARIABLE} must be a whole number")
    usage = await asyncio.to_thread(shutil.disk_usage, agent.config.data_dir)
    # like `df`: without the blocks reserved for root
    percent = 100 * usage.used // (usage.used + usage.free or 1)
    finding = Finding(
        severity="warning",
        text=f"The disk of {agent.node_name} is {percent}% full, with {usage.free >> 20} MiB free.",
        remedy="Free or add space for its data directory: a full disk stops a server.",
    )
    return [finding] if percent >= int(limit) else []


async def filling_engine(server: Server, caller: Caller) -> list[Finding]:
    description = server.driver.engine_health.description
    return [
        Finding(
            severity="warning",
            text=f"On {caller.agent.node_name}, the log engine warns: {each.rstrip('.')}.",
            remedy="Act before the database is full, because all writes then fail.",
        )
        for each in description.warnings
        if description.is_filling_up
    ]


async def frozen(server: Server, caller: Caller) -> list[Finding]:
    freeze = server.machine.freeze
    state = "is frozen" if freeze.stage == "frozen" else "has handed over its data"
    finding = Finding(
        severity="critical",
        text=f"The server {caller.agent.node_name} {state}, and is not accepting writes.",
        remedy="Repeat `registry to-consul run` to finish the switch, or see `to-consul abort`.",
        is_public=True,
    )
    return [finding] if freeze.is_on else []


async def several_keys(server: Server, caller: Caller) -> list[Finding]:
    """Report if several keys are in use. This may be intended, or an unfinished key rotation."""
    security = server.network.rpc.security
    tls = security.rules.dialling
    counts = {
        "gossip keys": len(security.lan_keys()),
        "secrets keys": len((await server.decryption_checks.own_keys([])).loaded),
        "certificate authorities": len(tls.get_ca_certs()) if tls else 0,
    }
    several = ", ".join(f"{count} {name}" for name, count in counts.items() if count > 1)
    finding = Finding(
        severity="note",
        text=f"{caller.agent.node_name} accepts {several}.",
        remedy="That may be intended. If a `registry rotate` was interrupted, the old key stays "
        "valid until you repeat that command.",
    )
    return [finding] if several else []


async def plugin_versions(caller: Caller) -> list[Finding]:
    return [
        Finding(
            severity="warning",
            text=f"On {caller.agent.node_name}, {each}.",
            remedy="Install the plugin in the agent's version, and restart the agent.",
        )
        for each in caller.agent.plugins.version_warnings()
    ]


async def slow_validators(caller: Caller) -> list[Finding]:
    """Report validators that are too busy or paused. Not exceptions, which any writer can cause."""
    since = time.monotonic() - PAUSE_REPORTED_S
    busy = [
        Finding(
            severity="warning",
            text=f"On {caller.agent.node_name}, the validator {quote(each.name)} of the plugin "
            f"{each.plugin} cannot keep up, so some writes under {quote(each.prefix)} got 503.",
            remedy="Make the validator faster, or send fewer of these writes at once.",
        )
        for each in caller.agent.plugins.kv_validators()
        if each.bulkhead.refused_at > since
    ]
    return busy + [
        Finding(
            severity="critical" if each.on_failure == "refuse" else "warning",
            text=f"On {caller.agent.node_name}, the validator {quote(each.name)} of the plugin "
            f"{each.plugin} keeps timing out and is paused, so writes under {quote(each.prefix)} "
            f"are {'refused with 503' if each.on_failure == 'refuse' else 'accepted unchecked'}.",
            remedy="Repair what the validator waits for. If it hangs for good, restart the leader.",
        )
        for each in caller.agent.plugins.kv_validators()
        if each.bulkhead.breaker.was_open_since(since)
    ]


async def restart(caller: Caller) -> list[Finding]:
    agent = caller.agent
    if agent.config.dev_mode and not agent.reloads.has_failed:
        return []
    try:
        await asyncio.to_thread(agent.reloads.validate_files)
    except ConfigError as error:
        finding = Finding(
            severity="warning",
            text=f"{agent.node_name} would fail to restart, because of {error_places(error)}.",
            remedy=FIX_FILES,
        )
        return [finding]
    return []


_SUBJECTS = {FILE_KIND: "", PLUGIN_KIND: "the plugin ", WATCH_KIND: "the watch in "}
_REMEDIES = {
    FILE_KIND: "The agent's log on that host has the full error.",
    PLUGIN_KIND: "Repair the plugin, or list it in plugins.disable and remove its checks and "
    "watches. Then restart that agent. Its log has the error.",
    WATCH_KIND: "`registry watches` on its host shows the error. After the repair, "
    "`registry reload` runs the handler again.",
}


async def faulty_files(server: Server, caller: Caller) -> list[Finding]:
    """Report the faulty files, plugins and watches of all agents, and their pending restarts."""
    faults = [
        Finding(
            severity="warning",
            text=f"On {each.node}, {_SUBJECTS[each.kind]}{each.id} {each.error}.",
            remedy=_REMEDIES[each.kind],
            node=each.node,
            service=each.service,
            is_public=bool(each.service),
        )
        for each in server.syncs.faulty_files()
    ]
    notes = [
        Finding(
            severity="note",
            text=f"On {node}, the last run of the watch in {place} has failed.",
            remedy=_REMEDIES[WATCH_KIND],
            node=node,
        )
        for node, place in server.syncs.failed_watches()
    ]
    restarts = [
        Finding(
            severity="note",
            text=f"On {node}, the configuration has changed, and a restart is pending for: {keys}.",
            remedy="Restart that agent to apply the change. Ask `registry operator ok-to-stop` "
            "first.",
            node=node,
        )
        for node, keys in server.syncs.pending_restarts()
    ]
    return faults + notes + restarts


async def failing_tasks(server: Server, caller: Caller) -> list[Finding]:
    """Report this server's failing background tasks. The leader adds those of client agents."""
    failing = [(caller.agent.node_name, task) for task in caller.agent.process.failing_tasks()]
    if server.driver.is_leader:
        failing += sorted(
            (each.name, each.tags[FAILING_TAG])
            for each in server.members.pool.members()
            if FAILING_TAG in each.tags and each.status is MemberStatus.ALIVE
        )
    return [
        Finding(
            severity="warning",
            text=f"A background task is failing on {node}: {task}.",
            remedy="The agent keeps trying. The agent's log has the cause.",
            node=node,
            is_public=True,
        )
        for node, task in failing
    ]


_LET_IT_RUN = (
    "Keep it running: a large state takes minutes. If it makes no progress, see its log and the "
    "leader's."
)


async def incoming_state(server: Server, caller: Caller) -> list[Finding]:
    """Report how far this server's snapshot is, and on the leader which servers wait for one."""
    names = server.members.server_names()
    found = {
        names.get(peer, peer): "waits for a copy of the state"
        for peer, view in server.driver.followers().items()
        if view.waits_for_state
    }
    if progress := server.driver.snapshot_progress():
        found[caller.agent.node_name] = progress
    return [
        Finding(
            severity="note", text=f"{name} {text}.", remedy=_LET_IT_RUN, node=name, is_public=True
        )
        for name, text in sorted(found.items())
    ]


async def agents(server: Server, caller: Caller) -> list[Finding]:
    """Report running agents that refuse requests or cannot reach the leader."""
    refusing = [
        Finding(
            severity="warning",
            text=f"{name} refuses requests: {reason}.",
            remedy="Correct that on its host. The agent's log has the details.",
            node=name,
            is_public=True,
        )
        for name, reason in sorted(server.syncs.refusing_agents().items())
    ]
    # A server without the state cannot report yet. The check `state` names it.
    names = server.members.server_names()
    followers = server.driver.followers()
    waiting = {names.get(peer) for peer, view in followers.items() if view.waits_for_state}
    silent = set(server.syncs.silent_agents()) - waiting
    if silent and await answers_of_two_sides(server):
        return refusing  # they may report to the other side, which the check `leaders` names
    return refusing + [
        Finding(
            severity="warning",
            text=f"{name} gossips but cannot reach the leader, so its dead instances stay listed.",
            remedy="`registry status` on its host shows the error. For a TLS error, give it the "
            "current ca_file and certificate, and reload. Otherwise open the servers' RPC "
            "port.",
            node=name,
            is_public=True,
        )
        for name in sorted(silent)
    ]
