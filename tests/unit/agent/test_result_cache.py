"""The rules of `ResultCache`. The ages of `Cache-Control` are in `tests/unit/http`."""

import asyncio

import pytest

from registry.agent.result_cache import BYTES_MAX, NO_PATH_S, AgeLimits, ResultCache
from registry.errors import NoLeader, NoPath, PermissionDenied
from support.timing.waiting import until


class Source:
    def __init__(self) -> None:
        self.now_s = 0.0
        self.cache = ResultCache(lambda: self.now_s)
        self.outcome: str | Exception = "first"

    async def fetch(self) -> str:
        if isinstance(self.outcome, Exception):
            raise self.outcome
        return self.outcome

    async def get(
        self, *limits: float, key: object = "key", permissions: object = None
    ) -> tuple[str, float | None]:
        return await self.cache.get(key, self.fetch, AgeLimits(*limits), permissions)


@pytest.fixture
async def source() -> Source:
    """It has a result that is 65 s old."""
    source = Source()
    assert await source.get() == ("first", None)
    source.now_s = 65
    source.outcome = "second"
    return source


async def test_an_old_result_is_only_returned_in_an_outage(source: Source) -> None:
    source.outcome = NoLeader()
    assert await source.get(30, 66) == await source.get(0, 66) == ("first", 65)
    for limits in ((30,), (30, 64)):
        with pytest.raises(NoLeader):
            await source.get(*limits)
    source.outcome = "second"
    assert await source.get(30, 66) == ("second", None)


async def test_a_refusal_drops_the_result(source: Source) -> None:
    source.outcome = PermissionDenied()
    for limits in ((0, 66), ()):
        with pytest.raises(PermissionDenied):
            await source.get(*limits)


async def test_other_permissions_never_get_the_result(source: Source) -> None:
    source.outcome = NoLeader()
    with pytest.raises(NoLeader):
        await source.get(66, 66, permissions=object())


async def test_new_results_displace_old_ones(source: Source) -> None:
    source.outcome = "x" * (BYTES_MAX // 24)
    for key in range(4):
        await source.get(key=key)
    assert [(await source.get(key=key))[1] for key in (3, "key")] == [0, None]


async def test_other_tokens_do_not_displace_a_reserved_result(source: Source) -> None:
    await source.cache.recent("dns", source.fetch, 10, is_reserved=True)
    source.outcome = "x" * (BYTES_MAX // 48)
    for key in range(10):
        await source.get(key=key)
    assert await source.get(key="dns") == ("second", 0)


async def test_a_recent_result_is_reused_and_outlasts_an_outage(source: Source) -> None:
    assert await source.cache.recent("key", source.fetch, 10) == ("second", None)
    source.outcome = "third"
    assert await source.cache.recent("key", source.fetch, 10) == ("second", 0)
    source.now_s, source.outcome = 70, NoLeader()
    assert await source.cache.recent("key", source.fetch, 10) == ("second", 5)
    with pytest.raises(NoLeader):
        await source.cache.recent("key", source.fetch, 4)


async def test_a_result_ends_some_time_after_its_datacenter(
    source: Source, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.agent.result_cache.RECENT_S", 60)
    source.outcome = NoPath()
    assert await source.cache.recent("key", source.fetch, 999) == ("first", 65)
    source.now_s += NO_PATH_S
    for _ in range(2):
        with pytest.raises(NoPath):
            await source.cache.recent("key", source.fetch, 999)
        source.outcome = "not fetched"


async def test_a_slow_fetch_goes_on_for_later_readers(
    source: Source, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.agent.result_cache.RECENT_S", 0.01)
    slow = asyncio.Future[str]()

    async def has_arrived() -> bool:
        return await source.get() == ("late", 0)

    async with asyncio.TaskGroup() as group:
        running = group.create_task(source.cache.run())
        await asyncio.sleep(0)
        assert await source.cache.recent("key", lambda: slow, 999) == ("first", 65)
        slow.set_result("late")
        await until(has_arrived)
        running.cancel()
