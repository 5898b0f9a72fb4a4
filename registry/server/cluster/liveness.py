"""Decides when the leader believes that a node is gone. Until then the catalog stays as it is.

Gossip reports silence, which may be a fault of the network or of the servers. So before each
verdict, all servers ping the agent over its RPC connection. A node stays healthy while it answers.
One that does not answer fails at once, unless there is a reason to wait:

    the agent has announced a restart                       its `restart_grace`
    it has answered before, or the leader is new or woke    `RECONNECT_S`
    many nodes fail together, or a server was just lost     `DOUBT_S`
    the connections of all client agents are silent         `CUT_OFF_S`
    a server has just returned from a partition             `REFUTATION_S`
    the pool does not know the node (an orphan)             `ORPHAN_GRACE_S`
    the leader is cut off, but has its log engine           until `may_judge`

The waits overlap, and do not add up. All servers follow the members, so a new leader knows when
each absence began.

A return needs evidence too: an agent that was cut off reports nodes as alive that have died since.
So a failed node stays failed until it answers a ping, for `RETURN_S` at most.

Source: gossip.md, section 12.5.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from registry.calls.cluster import AbsenceReason, AbsentNode
from registry.membership.agent_tags import is_client, is_consul, is_server, restart_grace_s
from registry.runtime.tasks import is_set_within
from registry.server.consensus import ClusterConsensus
from registry.server.peers.members import MemberPool
from registry.values.members import Member, MemberStatus
from registry.values.publisher import Publisher

logger = logging.getLogger("registry.server.reconcile")

#: An agent that has lost its connection has a new one, and has written its checks, in this time.
RECONNECT_S = 10.0

#: How long the servers doubt themselves. An idle agent gives up a silent server within this time.
DOUBT_S = 20.0

#: "Many" nodes are at least this number, and this share of the pool.
MANY_MIN, MANY_SHARE = 2, 0.2

#: Gossip needs minutes to find all failures in a large pool, so this many clients are pinged too.
SAMPLE_MAX = 32

#: The longest doubt of servers that hear no client. The clients would learn of their verdicts
#: only when the partition heals, and then miss each other.
CUT_OFF_S = 120.0

#: A server that was cut off spreads its suspicions for `RUMOURS_S`. A living member refutes one
#: within `REFUTATION_S`. This protects the agents that cannot be pinged, such as Consul's.
RUMOURS_S, REFUTATION_S = 60.0, 4.0

#: If all servers restart at new addresses, client agents need a while to find them.
ORPHAN_GRACE_S = 120.0

#: Gossip withdraws the false report of a return within this time.
RETURN_S = 60.0

#: The pause between reviews while a node is spared, and while all absent nodes have failed.
REVIEW_S, FAILED_REVIEW_S = 1.0, 10.0

#: A review reads the whole pool and pings all absent nodes. For each full ten of those, the
#: next one waits this long, up to `REVIEW_S`. So the failures of a rack share their reviews.
REST_S = 0.1

#: If a review ends this much later than it was due, this process has stood still.
STALL_S = 4.0

#: A follower whose response is overdue by this time may have lost its agents.
LOST_S = 1.0

_RUNNING = (MemberStatus.ALIVE, MemberStatus.LEAVING)


@dataclass(slots=True)
class _Absence:
    """Times are monotonic."""

    member: Member
    since_s: float
    #: The node is spared until this time, for this reason.
    until_s: float = -math.inf
    reason: AbsenceReason = "doubted"
    #: The first and the last answer of an unbroken series.
    first_answer_s: float = -math.inf
    last_answer_s: float = -math.inf
    reconnected_s: float = -math.inf
    verdict: MemberStatus | None = None

    @property
    def is_silent(self) -> bool:
        """Whether its status was concluded from silence. The others were announced."""
        return self.member.status in (MemberStatus.FAILED, MemberStatus.REAPED)

    @property
    def is_spared(self) -> bool:
        return self.verdict in (None, MemberStatus.ALIVE) and self.member.status not in _RUNNING

    @property
    def needs_review(self) -> bool:
        """Whether the verdict may still change. A node that has failed can be forced to leave."""
        return self.is_silent or self.member.status not in (*_RUNNING, self.verdict)

    def spare(self, until_s: float, reason: AbsenceReason) -> None:
        if until_s > self.until_s:
            self.until_s, self.reason = until_s, reason

    def answered(self, now: float) -> None:
        if self.reason == "restarting" and now < self.until_s:
            return  # it may still be stopping
        if self.reason != "no-gossip" and self.member.status is MemberStatus.FAILED:
            logger.warning("member answers, but not over gossip: member=%s", self.member.name)
        if now - self.last_answer_s > RECONNECT_S:
            self.first_answer_s = now
        self.last_answer_s = now
        self.until_s, self.reason = max(self.until_s, now + RECONNECT_S), "no-gossip"

    def verdict_at(self, now: float) -> MemberStatus | None:
        if now < self.until_s:
            # A failed node recovers only after its agent had the time to write its checks.
            is_steady = self.last_answer_s >= self.first_answer_s + RECONNECT_S > -math.inf
            return MemberStatus.ALIVE if is_steady else None
        if self.is_silent and now < self.last_answer_s + ORPHAN_GRACE_S:
            return MemberStatus.FAILED  # an orphan that has answered fails before it is removed
        return self.member.status


@dataclass(eq=False)
class Liveness:
    """The absent nodes. `run` judges them while this server leads."""

    consensus: ClusterConsensus
    pool: MemberPool
    #: Returns, for each member that has a connection to any server, whether it answers.
    ping: Callable[[Sequence[Member]], Awaitable[Mapping[str, bool]]]
    monotonic: Callable[[], float] = time.monotonic

    def __post_init__(self) -> None:
        #: Each member whose verdict has changed.
        self.verdicts = Publisher[Member]()
        self._absent: dict[str, _Absence] = {}
        #: Failed members that only gossip has seen again, and the time when it is believed.
        self._returning: dict[str, tuple[Member, float]] = {}
        self._leads_since_s = self._rumours_until_s = -math.inf
        self._cut_off_since_s: float | None = None
        self._wake = asyncio.Event()

    # What gossip and operators say

    def member_changed(self, member: Member) -> None:
        known, now = self._absent.get(member.name), self.monotonic()
        if known and known.member == member:
            return
        self._note_return(member, known)
        if known and member.status is MemberStatus.ALIVE:
            if known.member.status is MemberStatus.FAILED and is_server(member.tags):
                self._rumours_until_s = now + RUMOURS_S
            known = None
        # A reaped member goes at once, unless it has answered lately: then it becomes an orphan.
        has_answered = known is not None and now < known.last_answer_s + ORPHAN_GRACE_S
        if not (has_answered if member.status is MemberStatus.REAPED else _needs_verdict(member)):
            self._absent.pop(member.name, None)
            return
        if known is None:
            known = self._absent[member.name] = _Absence(member, now)
            if grace_s := restart_grace_s(member.tags):
                known.spare(now + grace_s, "restarting")
            elif now < self._rumours_until_s:
                known.spare(now + REFUTATION_S, "doubted")
        known.member = member
        self._wake.set()

    def _note_return(self, member: Member, known: _Absence | None) -> None:
        """An outdated report repeats what is known. Anything new comes from a running agent."""
        before, until_s = self._returning.pop(member.name, (None, self.monotonic() + RETURN_S))
        if known and known.member.status is MemberStatus.FAILED:
            before = replace(known.member, status=MemberStatus.ALIVE)
        if member == before and not is_consul(member.tags):
            self._returning[member.name] = member, until_s
            self._wake.set()

    def set_orphans(self, orphans: Sequence[Member]) -> None:
        """Replace the nodes that only the catalog has. Their status is REAPED."""
        before, now = self._absent, self.monotonic()
        self._absent = {
            name: each
            for name, each in before.items()
            if each.member.status is not MemberStatus.REAPED
        }
        for member in orphans:
            new = _Absence(member, now, now + ORPHAN_GRACE_S, "unknown")
            known = self._absent[member.name] = before.get(member.name, new)
            known.member = member
            self._wake.set()

    def end_grace(self, name: str) -> None:
        """An operator has said that an agent does not return from its restart."""
        if (known := self._absent.get(name)) and known.reason == "restarting":
            known.until_s, known.verdict = -math.inf, MemberStatus.LEFT
            self.verdicts.publish(known.member)

    def agent_connected(self, agent: tuple[str, str]) -> None:
        """Help gossip to find a failed member that has called, given by its name and address."""
        (name, address), now = agent, self.monotonic()
        known = self._absent.get(name)
        if known is None or now < known.reconnected_s + RECONNECT_S:
            return
        if known.member.status is MemberStatus.FAILED and known.member.address == address:
            known.reconnected_s = now
            self.pool.reconnect(known.member)

    # What the leader believes

    def verdict(self, member: Member) -> MemberStatus | None:
        """The status that the catalog should show, or None if the node stays as it is."""
        if member.status in _RUNNING:
            return None if member.name in self._returning else member.status
        if known := self._absent.get(member.name):
            return known.verdict
        if member.status is MemberStatus.REAPED:
            return member.status if self.consensus.may_judge.is_set() else None
        return None if _needs_verdict(member) else member.status

    def spared(self) -> list[AbsentNode]:
        """The nodes that gossip misses, and that the leader does not take for gone."""
        now = self.monotonic()
        return [
            AbsentNode(name, each.reason, math.ceil(max(0, each.until_s - now)))
            for name, each in sorted(self._absent.items())
            if each.is_spared and each.until_s > -math.inf
        ]

    async def run(self) -> None:
        """Review the absent nodes until cancelled. Sleeps while there are none."""
        self._leads_since_s, self._cut_off_since_s = self.monotonic(), None
        self._allow_reconnects()
        try:
            while True:
                pause_s = self._pause_s()
                due_s = self.monotonic() + pause_s
                if tens := (len(self._absent) + len(self._returning)) // 10:
                    await asyncio.sleep(rest_s := min(REVIEW_S, tens * REST_S))
                    pause_s -= rest_s
                await (
                    self._wake.wait() if math.isinf(pause_s) else is_set_within(self._wake, pause_s)
                )
                self._wake.clear()
                await self.review(min(due_s, self.monotonic()))
        finally:
            self.set_orphans(())
            for each in self._absent.values():
                if each.is_silent:  # the next leader may learn more
                    each.verdict, each.first_answer_s = None, -math.inf
                    each.last_answer_s = -math.inf

    def _pause_s(self) -> float:
        if self._returning or any(each.is_spared for each in self._absent.values()):
            return REVIEW_S
        has_failed = any(each.needs_review for each in self._absent.values())
        return FAILED_REVIEW_S if has_failed else math.inf

    async def review(self, due_s: float) -> None:
        """Ping the silent nodes, and publish the verdicts that change."""
        absent = [each for each in self._absent.values() if each.needs_review]
        answers = await self._gather_evidence([each for each in absent if each.is_silent])
        self._doubt_if_server_lost()
        now = self.monotonic()
        if now > due_s + STALL_S or not self.consensus.may_judge.is_set():
            self._allow_reconnects()
        for each in absent:
            if self._absent.get(each.member.name) is not each:
                continue  # it has returned meanwhile
            if answers.get(each.member.name):
                each.answered(now)
            if (verdict := each.verdict_at(now)) is not each.verdict:
                each.verdict = verdict
                self.verdicts.publish(each.member)
        await self._confirm_returns()

    async def _confirm_returns(self) -> None:
        """Gossip agrees, so an answer counts from any address, as through a NAT."""
        answers = await self.ping(
            [replace(each, address="") for each, _ in self._returning.values()]
        )
        for name, (member, until_s) in list(self._returning.items()):
            if answers.get(name) or self.monotonic() >= until_s:
                del self._returning[name]
                self.verdicts.publish(member)

    async def _gather_evidence(self, silent: Sequence[_Absence]) -> Mapping[str, bool]:
        """Ping the silent nodes. If one is about to fail, also find out how the others are."""
        asked, lately_s = [each.member for each in silent], self.monotonic() - STALL_S
        if not any(each.is_spared and each.last_answer_s < lately_s for each in silent):
            self._cut_off_since_s = None
            return await self.ping(asked)
        running = [each for each in self.pool.members() if each.status is MemberStatus.ALIVE]
        clients = [m for m in running if is_client(m.tags) and m.name not in self._absent]
        connected = [each for each in clients if not is_consul(each.tags)]
        sample = connected[:: len(connected) // SAMPLE_MAX + 1]
        answers = await self.ping(asked + sample)
        share = sum(not answers.get(each.name) for each in sample) / max(1, len(sample))
        self._doubt_if_many(len(running), share * len(connected), silent)
        if 2 * len(connected) >= len(clients):  # otherwise the pings say too little
            self._doubt_if_cut_off(
                [answers.get(m.name) for m in asked + sample if is_client(m.tags)]
            )
        return answers

    def _allow_reconnects(self) -> None:
        """This server could not have heard the agents until now."""
        for each in self._absent.values():
            if each.is_spared:
                each.spare(self.monotonic() + RECONNECT_S, each.reason)

    def _doubt_if_many(self, running: int, unanswered: float, silent: Sequence[_Absence]) -> None:
        """Failures trickle in, so suspects count too, or the running members that miss a ping."""
        start_s = self.monotonic() - DOUBT_S
        recent = [each for each in silent if each.since_s > start_s and each.reason != "restarting"]
        failed = [each for each in recent if each.member.status is MemberStatus.FAILED]
        suspects = sum(name not in self._absent for name in self.pool.suspects())
        missing = len(failed) + max(suspects, unanswered)
        if missing >= max(MANY_MIN, MANY_SHARE * (running + len(failed))):
            for each in failed:
                if each.is_spared and each.reason == "doubted":
                    each.spare(each.since_s + DOUBT_S, "doubted")
            for each in silent:  # gossip gave its verdict on these long ago
                if each.is_spared and each.reason == "no-gossip":
                    each.spare(each.last_answer_s + DOUBT_S, each.reason)

    def _doubt_if_cut_off(self, answers: Sequence[bool | None]) -> None:
        """A killed client has no connection (None). Behind a partition, it has a silent one."""
        now = self.monotonic()
        if any(answers):
            self._cut_off_since_s = None
        elif self._cut_off_since_s is None and answers.count(False) >= MANY_MIN:
            self._cut_off_since_s = now
        if self._cut_off_since_s is not None:
            for each in self._spared_clients():
                each.spare(min(now + DOUBT_S, self._cut_off_since_s + CUT_OFF_S), "doubted")

    def _doubt_if_server_lost(self) -> None:
        """The clients of a lost server cannot be pinged before they have changed to another."""
        now = self.monotonic()
        silences_s = (view.silence_ms / 1000 for view in self.consensus.followers().values())
        lost_at_s = [now - silence_s for silence_s in silences_s if silence_s >= LOST_S]
        for each in self._spared_clients() if lost_at_s else ():
            heard_s = max(each.since_s, each.last_answer_s, self._leads_since_s)
            each.spare(min(max(lost_at_s), heard_s) + DOUBT_S, each.reason)

    def _spared_clients(self) -> list[_Absence]:
        unannounced = (each for each in self._absent.values() if each.reason != "restarting")
        return [each for each in unannounced if each.is_spared and is_client(each.member.tags)]


def _needs_verdict(member: Member) -> bool:
    return member.status is MemberStatus.FAILED or restart_grace_s(member.tags) > 0
