"""Sessions expire together in groups of limited size, unless they are renewed."""

import asyncio
import tracemalloc
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from registry.errors import Overloaded
from registry.server.expiry import GROUP_LOCKS_MAX, GROUP_MAX, RETRY_SECONDS, SessionTimers
from support.timing.waiting import until

TTL = 10.0
#: How many iterations of the event loop are enough to propose everything that can be proposed.
TURNS = 20


class Log:
    """A log that commits when the test says so, with a clock that only the test moves."""

    def __init__(self, locks_each: int = 0) -> None:
        self.now = 1000.0
        self.under_way: dict[str, asyncio.Future[None]] = {}
        self.ended: list[str] = []
        self.is_full = False
        self.reachable = asyncio.Event()
        self.reachable.set()
        self.timers = SessionTimers(
            self._destroy, lambda: self.now, lambda _: locks_each, self.reachable.wait
        )

    async def _destroy(self, session_id: str) -> None:
        if self.is_full:
            raise Overloaded("4096 commands are waiting to be committed; retry later")
        future = self.under_way[session_id] = asyncio.get_running_loop().create_future()
        await future
        self.ended.append(session_id)

    async def settle(self) -> None:
        for _ in range(TURNS):
            await asyncio.sleep(0)

    async def advance(self, seconds: float) -> None:
        self.now += seconds
        self.timers.forget("awake")
        self.timers.renew("awake", 1e9)  # makes the timers look at the clock again
        await self.settle()

    async def commit(self) -> None:
        """Commit all pending proposals as one batch."""
        for future in self.under_way.values():
            future.set_result(None)
        self.under_way.clear()
        await self.settle()


@asynccontextmanager
async def running(log: Log) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as group:
        timers = group.create_task(log.timers.run())
        yield
        timers.cancel()


async def test_no_session_expires_while_renewals_cannot_arrive() -> None:
    log = Log()
    async with running(log):
        for session in ("renewed", "abandoned"):
            log.timers.renew(session, 10)
        log.reachable.clear()
        await log.advance(100)
        log.timers.renew("renewed", 10)
        log.reachable.set()
        await log.settle()
        assert list(log.under_way) == ["abandoned"]


def names(count: int) -> list[str]:
    return [f"s{number:04}" for number in range(count)]


async def test_sessions_that_expire_together_share_log_writes() -> None:
    log = Log()
    for name in names(2000):
        log.timers.renew(name, TTL)
    async with running(log):
        await log.advance(2 * TTL - 0.1)
        assert not log.under_way, "not before its time"
        await log.advance(0.1)
        batches = 0
        while log.under_way:
            assert len(log.under_way) <= GROUP_MAX, "other writers need room in the log's queue"
            await log.commit()
            batches += 1
    assert log.ended == names(2000)
    assert batches == 2000 // GROUP_MAX + 1


async def test_a_new_leader_gives_each_session_one_ttl() -> None:
    """With twice the TTL again, a session could stay for four TTLs after its last renewal."""
    log = Log()
    log.timers.reset({"silent": TTL, "renewed": TTL})
    async with running(log):
        await log.advance(TTL - 0.1)
        log.timers.renew("renewed", TTL)
        assert not log.under_way, "its last renewal may be as recent as the change of leader"
        await log.advance(0.1)
        assert list(log.under_way) == ["silent"]


async def test_a_group_releases_a_bounded_number_of_locks() -> None:
    log = Log(locks_each=GROUP_LOCKS_MAX // 2)
    for name in names(10):
        log.timers.renew(name, TTL)
    async with running(log):
        await log.advance(2 * TTL)
        assert len(log.under_way) == 2


async def test_a_renewal_wins_while_earlier_groups_are_written() -> None:
    log = Log()
    for name in names(GROUP_MAX + 2):
        log.timers.renew(name, TTL)
    late, gone = names(GROUP_MAX + 2)[-2:]
    async with running(log):
        await log.advance(2 * TTL)
        log.timers.renew(late, TTL)
        await log.commit()
        assert list(log.under_way) == [gone]
        await log.commit()
        await log.advance(2 * TTL)
        assert list(log.under_way) == [late]


async def test_renewals_take_no_memory() -> None:
    log = Log()
    for _ in range(100):
        log.now += 1
        log.timers.renew("busy", TTL)
    assert len(log.timers._heap) == 1


async def test_a_session_is_found_behind_many_renewed_ones() -> None:
    log = Log()
    log.timers.reset(dict.fromkeys(names(3000), TTL))
    *renewed, silent = names(3000)
    for name in renewed:
        log.timers.renew(name, TTL)
    log.now += TTL
    assert log.timers._take_due() == [], "one iteration looks at a part of them"
    async with running(log):
        await until(lambda: log.under_way)
        assert list(log.under_way) == [silent]


async def test_a_renewal_wins_until_the_expiry_is_proposed() -> None:
    log = Log()
    log.timers.reset({"late": 0, "silent": 0})
    due = log.timers._take_due()
    log.timers.renew("late", TTL)
    async with asyncio.TaskGroup() as group:
        group.create_task(log.timers._expire(due))
        await log.settle()
        await log.commit()
    assert log.ended == ["silent"]


async def test_the_retry_of_an_expiry_does_not_undo_a_renewal() -> None:
    log = Log()
    log.timers.reset({"late": 0})
    async with running(log):
        await log.settle()
        log.under_way.pop("late").set_exception(Overloaded("not appended"))
        log.timers.renew("late", TTL)
        await log.settle()
        await log.advance(TTL)
        assert not log.under_way


async def test_a_session_that_could_not_be_destroyed_is_tried_again(
    caplog: pytest.LogCaptureFixture,
) -> None:
    log = Log()
    for name in names(3):
        log.timers.renew(name, TTL)
    async with running(log):
        log.is_full = True
        await log.advance(2 * TTL)
        assert [record.getMessage() for record in caplog.records] == [
            "could not expire sessions: count=3 error=4096 commands are waiting to be committed; "
            "retry later"
        ]
        log.is_full = False
        await log.advance(RETRY_SECONDS)
        await log.commit()
    assert log.ended == names(3)


async def test_ended_sessions_take_no_memory_and_the_others_still_expire() -> None:
    log = Log()
    async with running(log):
        log.timers.renew("later", 100 * TTL)
        log.timers.renew("abandoned", TTL)
        tracemalloc.start()
        try:
            for name in names(5000):
                log.timers.renew(name, 24 * 3600)
                log.timers.forget(name)
            kept_bytes, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert kept_bytes < 100_000
        await log.advance(3 * TTL)
        assert list(log.under_way) == ["abandoned"]
