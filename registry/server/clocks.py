"""The date with which the leader stamps commands, checked against the other servers' clocks.

Whatever expires in the state, expires by a command's stamp. So `LeaderClock.now_ms` is the one
place that keeps a wrong date out. In a new term, and after a step of the wall clock, it first asks
the voters for their clocks. A leader that is *outvoted* hands over: a majority of the voters agree
within a minute, and each of them is over a minute from the leader. Any two majorities share a
server, so a successor from that majority is never outvoted itself.

Each clock is kept as an *offset*: its date minus this server's monotonic clock. A step of our own
wall clock thus changes only our own offset, which costs no call to notice. And a server that has
stopped still counts with its last answer. That matters most after the leader has died, when two
of three servers are left. So followers also ask the leader for its clock.

A leader that is not outvoted, or finds no successor, goes on by its own clock.
"""

import asyncio
import logging
import math
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from registry.calls.base import CallHandlers
from registry.calls.cluster import ClockCall
from registry.errors import NotLeader, RegistryError, Rejected, Unavailable
from registry.raft.membership import voter_ids
from registry.raft.quorum import majority
from registry.raft.ready import RoleChange
from registry.runtime.single_flight import SingleFlight
from registry.runtime.tasks import is_set_within
from registry.runtime.wall_clock import now_ms
from registry.server.consensus import ClusterConsensus
from registry.server.peers.peers import Peers
from registry.values.text.durations import SECOND, format_duration

logger = logging.getLogger("registry.server.leader")

#: Two clocks agree if they differ by at most this much.
AGREEMENT_S: Final = 60.0

#: A wall clock that moves by more than this against the monotonic clock is compared again.
STEP_S: Final = 1.0

#: How often the clocks are compared without a reason. This finds drift, and a step without writes.
INTERVAL_S: Final = 5.0

#: Time limits for an answer: the usual one, and that of a second attempt before a stamp.
ANSWER_S, LAST_ANSWER_S = 1.0, 3.0

#: A failed handover holds up writes for an election timeout. So after this many attempts in a row,
#: the leader goes on by its own clock for the pause.
ATTEMPTS_MAX, PAUSE_S = 2, 60.0

#: A successor that is outvoted too hands the leadership back within this time.
HANDED_BACK_S: Final = 10.0


def far_from(own_s: float, others_s: Mapping[str, float]) -> list[str]:
    """Return the servers whose clocks do not agree with ours, the earliest clock first."""
    far = (server for server, at_s in others_s.items() if abs(at_s - own_s) > AGREEMENT_S)
    return sorted(far, key=others_s.__getitem__)


def outvoting(own_s: float, others_s: Mapping[str, float], quorum: int) -> list[str]:
    """Return at least `quorum` servers that agree with each other and not with us, or none."""
    far = far_from(own_s, others_s)
    for first in far:
        agreeing = [each for each in far if 0 <= others_s[each] - others_s[first] <= AGREEMENT_S]
        if len(agreeing) >= quorum:
            return agreeing
    return []


def _own_offset_s() -> float:
    return now_ms() / 1000 - time.monotonic()


class LeaderClock:
    """One server's wall clock, and what it knows of the other voters' clocks."""

    def __init__(self, consensus: ClusterConsensus, peers: Peers) -> None:
        self._consensus = consensus
        self._peers = peers
        self._offsets_s: dict[str, float] = {}  # by server id
        #: Our offset when this leadership last accepted it; infinite if it has not.
        self._accepted_s = math.inf
        self._attempts = 0  # to hand over, since another server last led
        self._next_attempt_s = -math.inf
        #: The servers that had not answered before the last attempt.
        self._silent: set[str] = set()
        self._attempted_at_s = -math.inf
        self._role_changed = asyncio.Event()
        self._flights = SingleFlight()

    def handlers(self) -> CallHandlers:
        return {ClockCall: self._answer}

    async def _answer(self, call: ClockCall) -> int:
        return now_ms()

    def role_changed(self, change: RoleChange) -> None:
        self._accepted_s = math.inf
        self._role_changed.set()
        if change.leader_id not in ("", self._consensus.server_id):
            self._attempts = 0
            self._next_attempt_s = -math.inf
        elif change.leader_id and self._is_handed_back():
            # Two servers may remember a stopped one differently. If its answer counted again, they
            # could hand over to each other without end.
            while self._silent:
                self._offsets_s.pop(self._silent.pop(), None)

    def _is_handed_back(self) -> bool:
        has_succeeded = self._attempts == 0
        return has_succeeded and time.monotonic() < self._attempted_at_s + HANDED_BACK_S

    async def now_ms(self) -> int:
        """Return the date for a command, in ms since 1970. Usually this does not wait.

        Raises `NotLeader` if this server does not lead, or has handed over because of its clock,
        and another `Unavailable` if it is cut off.
        """
        while True:
            date_ms = now_ms()
            if abs(date_ms / 1000 - time.monotonic() - self._accepted_s) <= STEP_S:
                return date_ms
            self._validate_leadership(self._consensus.term)
            await self._flights.join(self._consensus.term, self._accept_or_hand_over)

    async def run(self) -> None:
        """Compare the clocks now and then, until cancelled."""
        consensus = self._consensus
        while True:
            self._role_changed.clear()
            asked = [
                it for it in self._others() if consensus.is_leader or it == consensus.leader_id
            ]
            answered = await self._ask(asked, ANSWER_S)
            if consensus.is_leader and self._successors(answered):
                self._accepted_s = math.inf
                with suppress(Unavailable):
                    await self.now_ms()
            await is_set_within(self._role_changed, INTERVAL_S)

    async def difference(self) -> str | None:
        """Return how this server's clock differs, such as "2m0s behind …", or None.

        It is None if a majority agrees with this clock, or if no voter that answers disagrees.
        """
        answered = await self._ask(self._others(), ANSWER_S)
        own_s = _own_offset_s()
        far = far_from(own_s, self._offsets_s)
        is_voter = self._consensus.server_id in voter_ids(self._consensus.configuration)
        witnesses = [each for each in far if each in answered]
        if not witnesses or len(self._offsets_s) - len(far) + is_voter >= self._quorum():
            return None
        if agreeing := self._outvoting():
            return f"{self._distance(agreeing[0])} the clocks of most servers"
        return f"{self._distance(witnesses[0])} another server's, and no majority agrees"

    async def _accept_or_hand_over(self) -> None:
        """Accept this server's clock, or try one handover. Raises like `now_ms`."""
        term = self._consensus.term
        self._validate_leadership(term)
        answered = await self._ask(self._others(), ANSWER_S, until_safe=True)
        silent = set(self._others()) - answered
        is_open = silent and self._may_be_outvoted(silent - self._offsets_s.keys())
        if is_open and not self._successors(answered):
            # The answers may be missing because we were paused or cut off. A stamp from that time
            # could be committed afterwards, so wait until we could commit, and ask again.
            await self._consensus.read_barrier(consistent=True)
            answered = await self._ask(self._others(), LAST_ANSWER_S, until_safe=True)
        self._validate_leadership(term)
        if successors := self._successors(answered):
            self._silent = set(self._others()) - answered
            await self._hand_over(successors[self._attempts % len(successors)])
        else:
            self._accepted_s = _own_offset_s()

    async def _hand_over(self, successor: str) -> None:
        distance = self._distance(successor)
        logger.warning("handing over, because this clock is %s those of most servers", distance)
        # Count the attempt first: it has succeeded only when another server leads.
        self._attempts += 1
        self._attempted_at_s = time.monotonic()
        if self._attempts % ATTEMPTS_MAX == 0:
            self._next_attempt_s = time.monotonic() + PAUSE_S
        try:
            await self._consensus.transfer(successor)
        except (Rejected, Unavailable) as error:
            logger.warning("leadership transfer failed: error=%s", error)

    def _validate_leadership(self, term: int) -> None:
        if not self._consensus.is_leader or self._consensus.term != term:
            raise NotLeader(self._consensus.leader_id)

    async def _ask(
        self, servers: list[str], limit_s: float, *, until_safe: bool = False
    ) -> set[str]:
        """Update the offsets of these servers, and return the servers that have answered.

        With `until_safe`, return as soon as the missing answers could not outvote this server.
        """
        async with asyncio.TaskGroup() as group:
            tasks = {group.create_task(self._ask_one(each, limit_s)): each for each in servers}
            pending = set(tasks)
            while pending:
                if until_safe and not self._may_be_outvoted(tasks[each] for each in pending):
                    break
                _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:
                task.cancel()
        others = self._others()
        self._offsets_s = {each: s for each, s in self._offsets_s.items() if each in others}
        return {each for task, each in tasks.items() if task not in pending and task.result()}

    async def _ask_one(self, server: str, limit_s: float) -> bool:
        sent_s = time.monotonic()
        try:
            date_ms = await self._peers.ask(server, ClockCall(), limit_s=limit_s)
        except RegistryError:
            return False
        took_s = time.monotonic() - sent_s
        if took_s > limit_s:
            return False  # this process was paused, so the answer is of an unknown age
        self._offsets_s[server] = date_ms / 1000 - (sent_s + took_s / 2)
        return True

    def _may_be_outvoted(self, unknown: Iterable[str]) -> bool:
        """Whether a majority disagrees with this server, if all `unknown` servers do."""
        return len({*unknown, *far_from(_own_offset_s(), self._offsets_s)}) >= self._quorum()

    def _outvoting(self) -> list[str]:
        return outvoting(_own_offset_s(), self._offsets_s, self._quorum())

    def _successors(self, running: Iterable[str]) -> list[str]:
        """Return the `running` servers that this leader should hand over to, the best first."""
        if time.monotonic() < self._next_attempt_s:
            return []
        followers = self._consensus.followers()
        able = [each for each in self._outvoting() if each in running and each in followers]
        return sorted(able, key=lambda each: -followers[each].match)

    def _distance(self, server: str) -> str:
        ahead_s = round(_own_offset_s() - self._offsets_s[server])
        return f"{format_duration(abs(ahead_s) * SECOND)} {'ahead of' if ahead_s > 0 else 'behind'}"

    def _others(self) -> list[str]:
        voters = voter_ids(self._consensus.configuration)
        return [each for each in voters if each != self._consensus.server_id]

    def _quorum(self) -> int:
        return majority(len(voter_ids(self._consensus.configuration)))
