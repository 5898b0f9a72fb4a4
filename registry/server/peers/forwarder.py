"""Runs a request on the leader: on this server if it leads, else on the server that does.

Each request loops: find the leader, then run the request here or send it there. A request that
certainly was not executed is retried until the hold time is over (R-67). If an answer is lost, a
`repeatable` request is sent again. Others end with `OutcomeUnknown`: a write could take effect
twice, and a slow query may be what has stopped the leader. The hold time counts only time without a
leader. So a blocking read that loses its leader after minutes still has the full hold time to find
the next leader.

A leader that vanishes without closing its connections would keep requests waiting. So once another
leader is known, requests at the old one end after a short grace period. In that period, a deposed
leader that is still running can report the outcome itself.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import msgspec

from registry.calls.base import LeaderCall, validate_receiver, with_token
from registry.errors import (
    ConnectionLost,
    NoLeader,
    NotLeader,
    NotServing,
    OutcomeUnknown,
    Unavailable,
    Unreachable,
)
from registry.raft.membership import ChangePending
from registry.raft.transfer import TransferInProgress
from registry.rpc.pool import Pool
from registry.runtime.fairness.call_budget import CallBudget
from registry.server.consensus import Consensus
from registry.server.peers.call_timeouts import CallTimeouts
from registry.server.peers.fair_calls import FairTarget

#: How long an old leader may still answer once a new one is known.
MOVED_GRACE_S = 0.5

#: Pause before the same leader is asked again after it was unreachable or said that it does not
#: lead. A change of leader ends the pause.
RETRY_S = 0.05

#: The time that a request waits for a leader is shortened at random by up to this fraction, so that
#: waiting requests do not all time out together.
_JITTER = 1 / 16


#: Temporary refusals that are safe to retry, because nothing was executed.
TEMPORARY_REFUSALS = (TransferInProgress, ChangePending)


class Hold:
    """How much longer a request may wait for a leader."""

    __slots__ = ("_error", "_left_s")

    def __init__(
        self, seconds: float, rng: random.Random, error: Callable[[], Unavailable] = NoLeader
    ) -> None:
        """`error` creates the exception that is raised once the `seconds` are used up."""
        self._error = error
        self._left_s = seconds * (1 - rng.uniform(0, _JITTER))

    async def spend[T](self, work: Awaitable[T], *, at_most_s: float | None = None) -> T | None:
        """Wait for `work`, but not longer than the remaining budget or `at_most_s`.

        Returns None if `work` took longer than `at_most_s`. Raises `NoLeader` when the budget is
        used up.
        """
        limit_s = self._left_s if at_most_s is None else min(self._left_s, at_most_s)
        loop = asyncio.get_running_loop()
        began = loop.time()
        try:
            async with asyncio.timeout(limit_s):
                return await work
        except TimeoutError:
            if limit_s >= self._left_s:
                raise self._error() from None
            return None
        finally:
            self._left_s -= loop.time() - began


@dataclass(eq=False)
class Forwarder:
    """Sends the requests of one server to the leader."""

    consensus: Consensus
    pool: Pool
    #: Returns the address of a server by its id, or "" if it is unknown.
    address_of: Callable[[str], str]
    hold_timeout_s: float

    def __post_init__(self) -> None:
        self._random = random.Random()
        self._calls = CallBudget()
        self._changed = asyncio.Event()
        self._timeouts = CallTimeouts()

    def leader_changed(self) -> None:
        """Wake the requests that wait for a leader, because the leader has changed or was lost."""
        self._changed.set()
        self._changed = asyncio.Event()
        if leader := self.consensus.leader_id:
            self._timeouts.shorten(MOVED_GRACE_S, except_at=leader)

    async def wait_for_change(self) -> None:
        """Return at the next `leader_changed`."""
        await self._changed.wait()

    async def to_leader[T](
        self,
        call: LeaderCall[T],
        answer: Callable[[], Awaitable[T]],
        *,
        token: str = "",
        hold_s: float | None = None,
    ) -> T:
        """Run `answer` if this server leads, else send `call` with `token` to the leader.

        `hold_s` overrides the hold time, which is how long to wait for a leader.

        Raises `NoLeader` if there was no leader for the hold time, or the last `TEMPORARY_REFUSALS`
        error if there was one. Raises `OutcomeUnknown` if an answer was lost and the call is not
        `repeatable`. Raises `NotServing` at once if this server must not answer. Other errors of
        the leader pass through.
        """
        limit_s = self.hold_timeout_s + call.takes_s
        hold: Hold | None = None  # created at the first wait
        refusal: Unavailable | None = None
        loop = asyncio.get_running_loop()
        while True:
            if self.consensus.is_refusing:
                raise NotServing
            began = loop.time()
            leader = self.consensus.leader_id
            changed = self._changed
            try:
                if self.consensus.is_leader:
                    return await answer()
                if address := self.address_of(leader):
                    if (connection := self.pool.open_connection(address)) is None:
                        hold = hold or self._hold(hold_s)
                        connection = await hold.spend(self.pool.connect(address))
                    assert connection is not None, "no time limit was set for this wait"
                    validate_receiver(connection.peer, call.need)
                    forwarded = msgspec.structs.replace(call, hop=1)
                    sent = forwarded.send(with_token(FairTarget(connection, self._calls), token))
                    return await self._timeouts.wait(leader, sent, limit_s)
            except NotLeader, Unreachable:
                refusal = None  # nothing was executed
            except TEMPORARY_REFUSALS as error:
                refusal = error
            except OutcomeUnknown as error:  # the leader has lost its leadership
                if not call.repeatable:
                    raise
                refusal = error
            except (ConnectionLost, TimeoutError) as error:
                if not call.repeatable:
                    waited_s = loop.time() - began  # less than the limit if the leader changed
                    reason = str(error) or f"no answer from the leader in {waited_s:.1f} s"
                    raise OutcomeUnknown(f"outcome unknown: {reason}") from error
            pause_s = None if not leader else RETRY_S
            hold = hold or self._hold(hold_s)
            try:
                await hold.spend(changed.wait(), at_most_s=pause_s)
            except NoLeader as error:
                raise refusal or error from None

    def _hold(self, hold_s: float | None) -> Hold:
        return Hold(hold_s or self.hold_timeout_s, self._random, self._no_leader)

    def _no_leader(self) -> NoLeader:
        outage = self.consensus.outage
        return NoLeader(outage) if outage else self.pool.no_leader()
