"""Whether a server can stop without stopping the writes: `registry operator ok-to-stop`.

Autopilot's health may be half a second old, and is only the leader's view. So the leader asks each
voter now (`ask_voters`), and each voter tries to reach the others (`own_readiness`): after a stop
of the leader they need each other. `judge` derives the answer from these reports.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import TYPE_CHECKING

import msgspec

from registry.calls.cluster import (
    AutopilotReport,
    PeersCall,
    Readiness,
    ReadinessCall,
    ServerHealth,
)
from registry.errors import NotLeader, RegistryError
from registry.raft.membership import voter_ids
from registry.raft.quorum import majority
from registry.server.consensus import ClusterConsensus, log_status
from registry.state.base import ReadOptions
from registry.values.findings import SERVERS, Finding

if TYPE_CHECKING:  # client agents do not load the server
    from registry.server.peers.peers import Peers

#: Time limits for a voter to reach another voter, and for the voter's whole answer to the leader.
REACH_S, ANSWER_S = 1.5, 3.0

#: How long a voter may take to store an entry that a majority already has.
STORE_S = 0.5

_NO_ENGINE = "cannot use the log engine"


class StopDecision(msgspec.Struct, frozen=True):
    """Whether an agent can stop. `warnings` do not change the answer."""

    ok: bool
    reasons: tuple[str, ...]
    warnings: tuple[str, ...] = ()


class ReadinessProbe(msgspec.Struct, frozen=True):
    """Asks the voters whether they are ready, and answers that question for this server."""

    consensus: ClusterConsensus
    peers: Peers
    #: Waits until this server may answer a read with these options.
    read_barrier: Callable[[ReadOptions], Awaitable[object]]
    #: Returns whether the server with an id was absent within the stabilization time.
    has_just_returned: Callable[[str], bool]

    async def ask_voters(self, only: str | None = None) -> dict[str, Readiness]:
        """Return the readiness of each voter by id, or `only` of the voter with this id.

        Raises `NotLeader`, `NoLeader`.
        """
        driver = self.consensus
        await self.read_barrier(ReadOptions(mode="consistent"))
        voters = [each for each in voter_ids(driver.configuration) if only in (None, each)]
        answers = await self.peers.ask_each(
            voters, ReadinessCall(driver.commit_index), limit_s=ANSWER_S, here=self.own_readiness
        )
        if not driver.is_leader:
            raise NotLeader(driver.leader_id)
        return {each: self._readiness(each, answer) for each, answer in answers.items()}

    def _readiness(self, server_id: str, answer: Readiness | RegistryError) -> Readiness:
        if isinstance(answer, RegistryError):
            return Readiness("does not answer")
        is_other = server_id != self.consensus.server_id
        if is_other and not answer.error and self.has_just_returned(server_id):
            return Readiness("has just returned, and is not stable yet")
        return answer

    async def own_readiness(self, call: ReadinessCall) -> Readiness:
        driver = self.consensus
        others = [each for each in voter_ids(driver.configuration) if each != driver.server_id]
        answers = await self.peers.ask_each(others, PeersCall(), limit_s=REACH_S)
        if driver.durable_position.index < call.index:
            await asyncio.sleep(STORE_S)
        if not log_status(driver).available:
            return Readiness(_NO_ENGINE)
        if driver.is_quarantined or driver.durable_position.index < call.index:
            return Readiness("has not caught up with the log")
        unreached = (each for each in others if isinstance(answers[each], RegistryError))
        return Readiness(unreached=tuple(unreached))


def judge(
    report: AutopilotReport, stopping: ServerHealth, findings: Sequence[Finding] = ()
) -> StopDecision:
    """Return whether enough voters could go on without this server."""
    name = _name(stopping)
    if not stopping.voter:
        return StopDecision(True, (f"{name} has no vote, so writes do not depend on it.",))
    voters = [each for each in report.servers if each.voter]
    others = [each for each in voters if each is not stopping]
    if not others:
        return StopDecision(False, (f"{name} is the only voter, so writes stop until it is back.",))
    ready = [each for each in others if not _problem(report, each)]
    problems = [f"{_name(each)} {_problem(report, each)}." for each in others if each not in ready]
    left = 0  # the most votes that any remaining server could get
    for server in ready:
        unreached = report.readiness.get(server.id, Readiness()).unreached
        missed = [each for each in ready if each.id in unreached]
        problems += [f"{_name(server)} cannot reach {_name(each)}." for each in missed]
        left = max(left, len(ready) - len(missed))
    needed = 1 if report.log.is_on_engine else majority(len(voters))
    count = (
        f"Without {name}, {left} of {len(voters)} voters would be available; writes need {needed}."
    )
    if left < needed:
        return StopDecision(False, (count, *problems))
    if alone := tuple(_passed_alone(name, set(map(_name, ready)), findings)):
        return StopDecision(False, (*alone, *problems))
    leads = (
        [f"{name} is the leader. It hands over leadership on SIGTERM."] if stopping.leader else []
    )
    warnings = dict.fromkeys(text for each in others for text in each.condition.warnings)
    return StopDecision(True, (count, *leads), (*problems, *warnings))


def _passed_alone(name: str, others: set[str], findings: Sequence[Finding]) -> Iterator[str]:
    """Yield a reason not to stop `name` for each self-check that only this voter is known to
    pass."""
    failed = {it.check: it for it in findings if it.severity == "critical" and it.node in others}
    for check, example in failed.items():
        bad = {
            it.node for it in findings if it.check in (check, SERVERS) and it.severity != "warning"
        }
        if others <= bad and name not in bad:
            yield f"{name} is the only voter that passes the check {check}. {example.remedy}"


def public_problem(report: AutopilotReport, server_id: str) -> str:
    """Return why this server is not a ready voter, or "". The text is safe for any caller."""
    server = next((each for each in report.servers if each.id == server_id), None)
    if server is None or not server.voter:
        return "has no vote"
    return _NO_ENGINE if server.condition.problem else _problem(report, server)


def _name(server: ServerHealth) -> str:
    return server.name or server.id


def _problem(report: AutopilotReport, server: ServerHealth) -> str:
    if server.serf_status != "alive":
        return f"is not alive in gossip (status: {server.serf_status})"
    if problem := server.condition.problem:
        return f"{_NO_ENGINE}: {problem.rstrip('.')}"
    if error := report.readiness.get(server.id, Readiness()).error:
        return error
    return "" if server.healthy else "lags behind the leader"
