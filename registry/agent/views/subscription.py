"""A client agent's subscription: tells a server which views it has, and receives their updates."""

import asyncio
import random
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from registry.calls.base import decode, encode
from registry.calls.state import FOLLOW, NEXT
from registry.errors import NoLeader, RateLimited, WaitedTooLong
from registry.rpc.connection import LONG_POLL_PING_S, Connection
from registry.runtime.tasks import task_group
from registry.server.views.messages import FOLLOWS_MAX, HEARTBEAT_S, Follow, FollowCall, Updates
from registry.state.base import Query
from registry.values.fields.levels import need_of

#: If its server lags or has no leader, the agent switches servers after a random time in this
#: range. Most elections are over by then, and not all agents switch at once.
PATIENCE_S = (4.0, 8.0)

#: A server counts as silent after this time without any message, even an answer to a ping.
SILENT_S: Final = LONG_POLL_PING_S + 2.0

#: Time limit of a call, for a server that answers pings but no calls.
CALL_LIMIT_S: Final = 2 * HEARTBEAT_S

#: The longest pause after a rate limit or an overload has refused a call.
_REFUSED_PAUSE_S: Final = 2.0
#: One subscribe call carries about this many bytes of queries and tokens.
_CALL_BYTES: Final = 64 << 10


class Subscription:
    """One subscription on one connection. Any error ends it, and the caller starts a new one."""

    def __init__(self, connection: Connection, rng: random.Random) -> None:
        self._connection = connection
        self._random = rng
        self._now_s = asyncio.get_running_loop().time
        self._follow: OrderedDict[int, Follow] = OrderedDict()
        self._unfollow: list[int] = []
        self._has_changes = asyncio.Event()

    def can_follow(self, query: Query) -> bool:
        """Whether the server is new enough to know all fields of the query."""
        return need_of(query).level <= self._connection.peer.feature_level

    def follow(self, view: Follow) -> None:
        self._follow[view.view] = view
        self._has_changes.set()

    def unfollow(self, number: int) -> None:
        if self._follow.pop(number, None) is None:
            self._unfollow.append(number)
            self._has_changes.set()

    def unheard_s(self) -> float:
        """The time since the server was last heard."""
        return self._now_s() - self._connection.heard_at

    def silence_s(self) -> float:
        """Like `unheard_s`, but 0 up to `SILENT_S`, because a quiet connection is normal."""
        unheard_s = self.unheard_s()
        return unheard_s if unheard_s > SILENT_S else 0.0

    async def run(self, take: Callable[[Updates], bool]) -> None:
        """Pass each answer of the server to `take`, until `take` returns False.

        Raises `NoLeader` if the server stays without a leader or behind, `TimeoutError`, and the
        errors of calls.
        """
        await self._call(FOLLOW, encode(FollowCall(True, [], [])))
        async with task_group() as group:
            sending = group.create_task(self._keep_sending())
            await self._receive(take)
            sending.cancel()

    async def _receive(self, take: Callable[[Updates], bool]) -> None:
        try:
            async with asyncio.timeout(None) as patience:
                while take(answer := decode(await self._call(NEXT, b""), Updates)):
                    if answer.has_leader and not answer.is_behind:
                        patience.reschedule(None)
                    elif patience.when() is None:
                        patience.reschedule(self._now_s() + self._random.uniform(*PATIENCE_S))
        except TimeoutError:
            if patience.expired():
                raise NoLeader from None
            raise

    async def _keep_sending(self) -> None:
        while True:
            await self._has_changes.wait()
            await self._send_changes()

    async def _send_changes(self) -> None:
        follow: list[Follow] = []
        size = 0
        while self._follow and len(follow) < FOLLOWS_MAX and size < _CALL_BYTES:
            follow.append(view := self._follow.popitem(last=False)[1])
            size += len(view.query) + len(view.token)
        call = FollowCall(False, self._unfollow, follow)
        self._unfollow = []
        if not self._follow:
            self._has_changes.clear()
        while True:
            with suppress(RateLimited):
                added = decode(await self._call(FOLLOW, encode(call)), int)
                call = FollowCall(False, [], call.follow[added:])
                if not call.follow:
                    return
            await self._pause()

    async def _call(self, method: str, body: bytes) -> bytes:
        """Call the server. Retry on overload, because a new subscription would add more load."""
        async with asyncio.timeout(CALL_LIMIT_S):
            while True:
                with suppress(WaitedTooLong):
                    return await self._connection.call(method, body, is_long_poll=method == NEXT)
                await self._pause()

    async def _pause(self) -> None:
        await asyncio.sleep(self._random.uniform(0.5, 1) * _REFUSED_PAUSE_S)
