"""Decides when the leader declares a node failed or gone.

Until then the node is *spared*: its entry in the catalog stays as it is.

A node is gone when it says so, or when gossip has lost it and the servers cannot reach it either.
So before the leader fails a node, all servers ping its agent over their RPC connections. A node
that only the catalog knows (an *orphan*) counts as lost by gossip too.

Silence counts only after the agent had the time to connect:

    the agent has announced a restart        its `restart_grace`
    the agent has answered a ping            `ANSWER_LASTS_S`
    the leader or the orphan is new          `RECONNECT_S`

All servers follow the members, so a new leader knows when each restart began.

Source: gossip.md, section 12.5.
"""

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass

from registry.api_objects.diagnostics import AbsenceReason, AbsentNode
from registry.calls.syncs import spread_s
from registry.membership.agent_tags import restart_grace_s
from registry.runtime.tasks import is_set_within
from registry.server.consensus import ClusterConsensus
from registry.server.peers.members import MemberPool
from registry.values.members import Member, MemberStatus
from registry.values.telemetry.publisher import Publisher

logger = logging.getLogger("registry.server.reconcile")

#: The time that a running agent needs to connect to a server: it dials once a second. If its
#: packets were being dropped until just now, it may need 3 s.
RECONNECT_S = 1.5

#: How long an answered ping keeps a node alive: enough for its agent to change to another server.
ANSWER_LASTS_S = 10.0

#: The longest and the shortest pause between two rounds of pings to absent nodes. The shortest lets
#: nodes that fail together be handled in one round.
REVIEW_S, REST_S = 1.0, 0.1

_RUNNING = (MemberStatus.ALIVE, MemberStatus.LEAVING)
_LOST = (MemberStatus.FAILED, MemberStatus.REAPED)


@dataclass(slots=True)
class _Absence:
    member: Member
    #: The node is not declared failed before this monotonic time. `reason` says why.
    until_s: float = -math.inf
    reason: AbsenceReason = "unknown"
    #: The leader's conclusion: ALIVE while the agent answers pings, the member's gossip status once
    #: it is declared gone, and None while undecided.
    verdict: MemberStatus | None = None
    #: Gossip is not asked to look for the member again before this time.
    next_search_s: float = -math.inf

    @property
    def is_spared(self) -> bool:
        return self.verdict in (None, MemberStatus.ALIVE) and self.member.status not in _RUNNING

    def needs_ping(self, now: float) -> bool:
        """Whether to ping the node. Not during a restart, when the old process may still answer."""
        is_restarting = self.reason == "restarting" and now < self.until_s
        return self.member.status in _LOST and not is_restarting

    def grace_ended(self) -> None:
        text = "member has not returned from its restart within restart_grace: member=%s"
        logger.warning(text, self.member.name)
        self.reason = "unknown"  # warn only once

    def answered(self, now: float) -> None:
        if self.reason != "no-gossip" and self.member.status is MemberStatus.FAILED:
            logger.warning("member answers, but not over gossip: member=%s", self.member.name)
        # Never shorten a restart's grace: the answer may come from a process that is just stopping.
        self.until_s = max(self.until_s, now + ANSWER_LASTS_S)
        self.reason = "no-gossip"


@dataclass(eq=False)
class Liveness:
    """Tracks the nodes that gossip has lost. On the leader, `run` decides which have failed."""

    consensus: ClusterConsensus
    pool: MemberPool
    #: Returns the names of the members that answer any server.
    ping: Callable[[Sequence[Member]], Awaitable[Collection[str]]]
    monotonic: Callable[[], float] = time.monotonic

    def __post_init__(self) -> None:
        #: Publishes a member when the leader concludes that it is alive after all, or gone.
        self.verdicts = Publisher[Member]()
        self._absent: dict[str, _Absence] = {}
        self._own_restart_ends_s = -math.inf
        #: No node is declared failed before this time, because agents may still be connecting.
        self._judges_from_s = -math.inf
        self._wake = asyncio.Event()

    # What gossip, agents and operators say

    def member_changed(self, member: Member) -> None:
        known = self._absent.get(member.name)
        now = self.monotonic()
        if known and known.member == member:
            return
        if member.status is MemberStatus.ALIVE:
            known = None
        grace_s = restart_grace_s(member.tags)
        # Gossip has forgotten the member. Keep tracking it only if its agent answers pings.
        if member.status is MemberStatus.REAPED:
            needs_verdict = known is not None and known.verdict is MemberStatus.ALIVE
        else:
            needs_verdict = member.status is MemberStatus.FAILED or grace_s > 0
        if not needs_verdict:
            self._absent.pop(member.name, None)
            return
        if known is None:
            known = self._absent[member.name] = _Absence(member)
            if grace_s:
                known.until_s = now + grace_s
                known.reason = "restarting"
        known.member = member
        self._review_again(known)

    def set_orphans(self, orphans: Sequence[Member]) -> None:
        """Set the *orphans*: catalog nodes that gossip does not list. Their status is REAPED."""
        before = self._absent
        self._absent = {
            name: each
            for name, each in before.items()
            if each.member.status is not MemberStatus.REAPED
        }
        wait_s = RECONNECT_S + spread_s(len(orphans))  # a large fleet needs longer to connect
        until_s = max(self.monotonic() + wait_s, self._own_restart_ends_s)
        for member in orphans:
            known = self._absent[member.name] = before.get(member.name, _Absence(member, until_s))
            known.member = member
            self._review_again(known)

    def returned_from_restart(self, grace_left_s: float) -> None:
        """After our own restart, keep the nodes that gossip does not list for `grace_left_s`.

        They may be restarting too, and this server has forgotten their announcements.
        """
        self._own_restart_ends_s = self.monotonic() + grace_left_s

    def end_grace(self, name: str) -> None:
        """End an agent's restart grace, because an operator has forced it to leave."""
        if (known := self._absent.get(name)) and known.reason == "restarting":
            known.until_s = -math.inf
            known.reason = "unknown"
            known.verdict = MemberStatus.LEFT
            self.verdicts.publish(known.member)

    def agent_connected(self, agent: tuple[str, str]) -> None:
        """Make gossip retry a failed member that has just connected. `agent` is (name, address)."""
        (name, address), now = agent, self.monotonic()
        known = self._absent.get(name)
        if known is None or now < known.next_search_s:
            return
        if known.member.status is MemberStatus.FAILED and known.member.address == address:
            known.next_search_s = now + ANSWER_LASTS_S
            self.pool.reconnect(known.member)

    def agent_reported(self, name: str) -> None:
        """Ping a failed node again, because its agent has just sent a sync report."""
        if (known := self._absent.get(name)) and known.verdict is MemberStatus.FAILED:
            self._review_again(known)

    def _review_again(self, absence: _Absence) -> None:
        if absence.verdict is not MemberStatus.ALIVE:
            absence.verdict = None
        self._wake.set()

    # What the leader believes

    def verdict(self, member: Member) -> MemberStatus | None:
        """The status that the catalog should show, or None if the node stays as it is."""
        if member.status in _RUNNING:
            return member.status
        if known := self._absent.get(member.name):
            return known.verdict
        if member.status is MemberStatus.REAPED:
            return member.status if self.consensus.can_detect_failures.is_set() else None
        is_outdated = member.status is MemberStatus.FAILED or restart_grace_s(member.tags)
        return None if is_outdated else member.status

    def spared(self) -> list[AbsentNode]:
        """Return the nodes that gossip has lost, but that are not yet declared failed."""
        now = self.monotonic()
        return [
            AbsentNode(name, each.reason, math.ceil(max(0, each.until_s - now)))
            for name, each in sorted(self._absent.items())
            if each.is_spared and each.until_s > -math.inf
        ]

    async def run(self) -> None:
        """Keep checking the absent nodes that are not yet declared failed, until cancelled."""
        self._allow_reconnects()
        try:
            while True:
                self._wake.clear()
                await self.review()
                await asyncio.sleep(REST_S)
                if ends_s := [each.until_s for each in self._spared()]:
                    next_s = max(min(ends_s), self._judges_from_s)
                    await is_set_within(self._wake, min(REVIEW_S, next_s - self.monotonic()))
                else:
                    await self._wake.wait()
        finally:
            self.set_orphans(())
            for each in self._absent.values():
                # Forget the verdict: it may be outdated when this server leads again.
                if each.member.status is MemberStatus.FAILED:
                    each.verdict = None

    async def review(self) -> None:
        """Ping the absent nodes. Declare each alive if it answers, or gone if its time is up."""
        spared = self._spared()
        began_s = self.monotonic()
        answering = await self.ping([each.member for each in spared if each.needs_ping(began_s)])
        # Declare no node failed while the fault may be ours: a leader on a log engine may be cut
        # off, and a single server leads before its gossip has started.
        if not (self.consensus.can_detect_failures.is_set() and self.pool.has_started()):
            self._allow_reconnects()
        for each in spared:
            if self._absent.get(each.member.name) is not each:
                continue  # it has returned meanwhile
            if each.member.name in answering:
                each.answered(self.monotonic())
                self._decide(each, MemberStatus.ALIVE)
            elif began_s >= max(each.until_s, self._judges_from_s):
                if each.reason == "restarting":
                    each.grace_ended()
                self._decide(each, each.member.status)

    def _decide(self, absence: _Absence, verdict: MemberStatus) -> None:
        if verdict is not absence.verdict:
            absence.verdict = verdict
            self.verdicts.publish(absence.member)

    def _spared(self) -> list[_Absence]:
        return [each for each in self._absent.values() if each.is_spared]

    def _allow_reconnects(self) -> None:
        """Declare no node failed for `RECONNECT_S`: agents may have been unable to reach us."""
        self._judges_from_s = self.monotonic() + RECONNECT_S
