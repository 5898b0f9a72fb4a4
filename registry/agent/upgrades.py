"""Tells whether an upgrade is open, and what speaks against finishing it.

An upgrade is open while a server's version has a higher feature level than the cluster's data
(`registry.state.level`). Until the operator finishes it, the old version can read the data.
"""

from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from registry.calls.self_checks import AllFindingsCall, Findings
from registry.calls.upgrades import ClusterLevelCall, UpgradePlan
from registry.config.values import AgentConfig
from registry.errors import FINISH_COMMAND, RegistryError, ServerTooOld
from registry.membership.agent_tags import feature_level_of
from registry.server.peers.members import validate_level
from registry.server.server import Server
from registry.state.cluster import cluster_identity
from registry.state.level import WRITING_LEVEL
from registry.values.fields.levels import Need
from registry.values.findings import UPGRADE, Finding
from registry.values.members import MemberStatus

#: Time limit for the answer of another datacenter.
_DATACENTER_S = 5.0


def open_upgrade(server: Server) -> list[Finding]:
    """Return a note for `status` and the web UI if an upgrade is open."""
    present = server.machine.cluster_level
    newest = _newest_level(server)
    if present >= newest or not cluster_identity(server.machine.reader).id:
        return []
    # The first leader raises the data of an older version to this level, without a finish.
    old = "version 0.12, but no further" if present <= WRITING_LEVEL else "the old version"
    note = Finding(
        check=UPGRADE,
        severity="note",
        text=f"An upgrade from feature level {present} to {newest} is open, so you can still go "
        f"back to {old}. Some new features are off until you finish the upgrade.",
        remedy=f"To keep the new version, upgrade all agents and run {FINISH_COMMAND}.",
    )
    return [note]


async def plan_finish(
    server: Server,
    config: AgentConfig,
    run_self_checks: Callable[[AllFindingsCall], Awaitable[Findings]],
) -> UpgradePlan:
    """Answer `UpgradePlanCall`. Raises `NotLeader`, `ServerTooOld`."""
    await server.driver.read_barrier(consistent=False)
    present = server.machine.cluster_level
    newest = _newest_level(server)
    if present >= newest:
        return UpgradePlan(present, present, Findings([]))
    need = Need(newest, "finishing the upgrade")
    validate_level(need, server.driver.configuration.servers, server.members.servers())
    checked = await run_self_checks(AllFindingsCall(is_fresh=True))
    # A token that may not see a private finding is told that something is hidden. A public finding
    # would be left out silently, and so would not stop that token.
    problems = [replace(it, is_public=False) for it in checked.found if it.severity != "note"]
    is_primary = config.acl.enabled and config.primary_datacenter == config.datacenter
    others = await _unfinished_datacenters(server, newest) if is_primary else []
    objections = [*others, *problems, *_old_agents(server, newest)]
    return UpgradePlan(present, newest, replace(checked, found=objections))


def _newest_level(server: Server) -> int:
    ids = {each.id for each in server.driver.configuration.servers}
    levels = (each.feature_level for each in server.members.servers() if each.id in ids)
    return max([server.settings.facts.feature_level, *levels])


def _old_agents(server: Server, level: int) -> list[Finding]:
    """Name the running agents of an older version. Consul's agents have level 0, and may stay."""
    return [
        Finding(
            severity="warning",
            text=f"{each.name} still runs an old version.",
            remedy="Upgrade it.",
            node=each.name,
        )
        for each in sorted(server.members.pool.members(), key=lambda each: each.name)
        if each.status is MemberStatus.ALIVE and 0 < feature_level_of(each.tags) < level
    ]


async def _unfinished_datacenters(server: Server, level: int) -> list[Finding]:
    """Other datacenters copy tokens and policies from the primary, and cannot store newer ones."""

    def problem_of(answer: int | RegistryError) -> str | None:
        if isinstance(answer, ServerTooOld):
            return "still runs an old version"
        if isinstance(answer, RegistryError):
            return "does not answer"
        return "has not finished its upgrade" if answer < level else None

    answers = await server.datacenters.ask_others(ClusterLevelCall(), _DATACENTER_S)
    return [
        Finding(
            severity="warning",
            text=f"The datacenter {name} {problem}.",
            remedy="Finish the upgrade there first, and in the primary datacenter last.",
        )
        for name, answer in answers.items()
        if (problem := problem_of(answer))
    ]
