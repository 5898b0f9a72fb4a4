"""Joining other agents at the start, once or with retries."""

import asyncio
import logging
from collections.abc import Mapping
from itertools import islice

import pytest

from registry.agent.gossip.join import (
    JoinFailed,
    JoinPlan,
    join_at_start,
    join_plans,
    keep_joining,
    retry_pauses,
    stay_joined,
)
from registry.agent.gossip.missing_servers import MissingServers
from registry.config.address_templates import Interface, interfaces
from registry.config.values import AgentConfig
from registry.errors import Unavailable
from registry.hooks import DiscoveryFailed, DiscoveryProvider
from registry.membership.agent_tags import with_cluster
from registry.values.members import Member, MemberStatus
from registry.values.text.durations import SECOND
from support.timing.waiting import until


class Pool:
    """A pool that records join attempts.

    Joining succeeds for the addresses in `alive`, which are other members, and in `own`, which are
    those of the agent itself.
    """

    def __init__(self, *alive: str, after: int = 0, own: tuple[str, ...] = ()) -> None:
        self.alive = alive
        self.after = after  # number of calls that fail first
        self.own = own
        self.asked: list[tuple[str, bool]] = []
        self.others: list[Member] = []

    def local_member(self) -> Member:
        return Member("n", "127.0.0.1", 8301, {})

    def members(self, *, wan: bool = False) -> list[Member]:
        return [self.local_member(), *self.others]

    async def follow(self, addresses: object) -> int:
        raise AssertionError("these tests have only one cluster")

    async def join(self, address: str, *, wan: bool = False) -> int:
        self.asked.append((address, wan))
        if address in self.own:
            return 1
        if address in self.alive and len(self.asked) > self.after:
            self.others.append(Member(address, "127.0.0.2", 8301, {}))
            return 1
        raise Unavailable(f"Failed to join {address}: connection refused")

    async def force_leave(self, node: str, *, prune: bool = False, wan: bool = False) -> None:
        raise AssertionError("unexpected call")


def plan(*retry: str, start: tuple[str, ...] = (), most: int = 0, wan: bool = False) -> JoinPlan:
    return JoinPlan(wan=wan, start=start, retry=retry, interval_ns=0, attempts_max=most)


def test_each_pool_has_its_own_settings() -> None:
    config = AgentConfig(
        start_join=("a",), retry_join=("b",), retry_interval_ns=1, retry_max=2,
        start_join_wan=("c",), retry_join_wan=("d",), retry_interval_wan_ns=3, retry_max_wan=4,
    )  # fmt: skip
    assert join_plans(config) == (
        JoinPlan(False, ("a",), ("b",), 1, 2),
        JoinPlan(True, ("c",), ("d",), 3, 4),
    )


async def test_one_address_that_answers_is_enough() -> None:
    assert (await join_at_start(Pool("b"), plan(start=("a", "b", "c")))).retry == ()


async def test_the_error_has_the_reason_for_every_address() -> None:
    with pytest.raises(JoinFailed) as failure:
        await keep_joining(Pool(), plan("a", "b", most=1))
    assert "join a:" in str(failure.value)
    assert "join b:" in str(failure.value)


async def test_without_addresses_nothing_is_joined() -> None:
    pool = Pool()
    await join_at_start(pool, plan())
    await keep_joining(pool, plan())
    assert pool.asked == []


async def test_only_a_failed_start_is_retried() -> None:
    given = plan("b", start=("a",))
    assert (await join_at_start(Pool(), given)).retry == ("a", "b")
    assert await join_at_start(Pool("a"), given) == given


async def test_retrying_ends_with_the_first_answer(caplog: pytest.LogCaptureFixture) -> None:
    pool = Pool("a", after=2)
    with caplog.at_level(logging.WARNING):
        await keep_joining(pool, plan("a", wan=True))
    assert pool.asked == [("a", True)] * 3
    assert len(caplog.records) == 1  # the reason stays the same
    assert "Join cluster failed, will retry: cluster=WAN" in caplog.text


async def test_retrying_ends_after_the_last_retry() -> None:
    pool = Pool()
    with pytest.raises(JoinFailed, match="max join retry exhausted, exiting: Failed to join a"):
        await keep_joining(pool, plan("a", most=2))
    assert len(pool.asked) == 3


async def test_retrying_without_a_limit_goes_on() -> None:
    pool = Pool("a", after=50)
    await keep_joining(pool, plan("a", most=0))
    assert len(pool.asked) == 51


async def test_an_early_failure_is_retried_soon(
    caplog: pytest.LogCaptureFixture,
) -> None:
    pool = Pool("a", after=2)
    with caplog.at_level(logging.WARNING):
        async with asyncio.timeout(5):
            await keep_joining(pool, JoinPlan(False, (), ("a",), 30 * SECOND, 0))
    assert len(pool.asked) == 3
    assert len(caplog.records) == 1, "the same reason is logged once"


def test_early_retries_fill_the_first_interval_and_do_not_count() -> None:
    pauses = list(islice(retry_pauses(30.0), 10))
    early = [round(pause_s, 3) for pause_s, is_counted in pauses if not is_counted]
    assert early == [0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8]
    assert sum(pause_s for pause_s, _ in pauses[:8]) == pytest.approx(30.0)
    assert pauses[8:] == [(30.0, True), (30.0, True)]


async def test_an_agent_that_reaches_only_itself_waits_for_others(
    caplog: pytest.LogCaptureFixture,
) -> None:
    pool = Pool("b", after=4, own=("me",))
    with caplog.at_level(logging.WARNING):
        await keep_joining(pool, plan("me", "b"))
    assert len(pool.asked) == 6
    assert "error=Failed to join b: connection refused" in caplog.text


async def test_an_agent_may_stay_alone() -> None:
    pool = Pool(own=("me",))
    await keep_joining(pool, plan("me", "b", most=2))
    assert len(pool.asked) == 6


def cloud_plan(*retry: str, answers: list[list[str] | Exception]) -> JoinPlan:
    """A plan with the provider "cloud", which gives these answers in turn."""

    async def discover(arguments: Mapping[str, str]) -> list[str]:
        assert arguments == {"tag": "a b"}
        if isinstance(answer := answers.pop(0), Exception):
            raise answer
        return answer

    provider = DiscoveryProvider(name="cloud", discover=discover)
    return JoinPlan(True, (), ('provider=cloud tag="a b"', *retry), 0, 0, lambda: [provider])


async def test_a_provider_is_asked_at_each_attempt(caplog: pytest.LogCaptureFixture) -> None:
    pool = Pool("b")
    answers: list[list[str] | Exception] = [DiscoveryFailed("pay"), [], ["a"], ["b", "b"]]
    await keep_joining(pool, cloud_plan(answers=answers))
    assert pool.asked == [("a", True), ("b", True)]
    assert "error=provider cloud found no address: pay" in caplog.text
    assert "error=provider cloud found no address: nothing matches" in caplog.text


async def test_a_failing_provider_is_reported_beside_an_address_that_works(
    caplog: pytest.LogCaptureFixture,
) -> None:
    await keep_joining(Pool("b"), cloud_plan("b", answers=[DiscoveryFailed("pay")]))
    assert "provider cloud found no address: pay" in caplog.text


def member(change: str) -> Member:
    """A member from "NAME:STATUS". The names of servers start with s."""
    name, status = change.split(":")
    server_tags = {"role": "consul", "port": "8300", "vsn": "2", "build": "1.8.4", "ft_level": "1"}
    tags = server_tags if name.startswith("s") else {}
    return Member(name, "::1", 8301, tags, MemberStatus[status.upper()])


async def test_an_agent_joins_again_while_it_misses_servers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("registry.agent.gossip.join.REJOIN_PAUSE_S", 0)
    pool = Pool("a")
    missing = MissingServers("s0", lambda: False)
    async with asyncio.TaskGroup() as group:
        joining = group.create_task(stay_joined(pool, plan("a", most=1), missing))
        await until(lambda: len(pool.asked) == 1)
        pool.alive = ()
        missing.member_changed(member("s1:failed"))
        await until(lambda: len(pool.asked) > 5, "retry_max does not end these attempts")
        missing.member_changed(member("s1:alive"))
        attempts = len(pool.asked)
        for _ in range(10):  # without a pause, each attempt takes one turn
            await asyncio.sleep(0)
        assert len(pool.asked) == attempts
        joining.cancel()


@pytest.mark.parametrize(
    ("changes", "without_connection", "with_connection"),
    [
        pytest.param("s1:alive s2:alive", False, False, id="all servers are alive"),
        pytest.param("s1:alive s2:failed", True, False, id="one server has failed"),
        pytest.param("s1:alive s1:failed c1:alive", True, True, id="the last server has failed"),
        pytest.param("s1:failed s1:alive", False, False, id="a server has returned"),
        pytest.param("s1:failed s1:left", True, True, id="the last server was removed"),
        pytest.param("s1:alive c1:failed", False, False, id="a client has failed"),
    ],
)
def test_who_searches_for_servers(
    changes: str, without_connection: bool, with_connection: bool
) -> None:
    alone = MissingServers("s0", lambda: False)
    served = MissingServers("s0", lambda: True)
    for change in map(member, changes.split()):
        alone.member_changed(change)
        served.member_changed(change)
    assert (alone.must_search(), served.must_search()) == (without_connection, with_connection)


def test_a_blank_server_searches_until_it_has_state() -> None:
    missing = MissingServers("s0", lambda: False)
    own = member("s0:alive")
    missing.member_changed(own)
    missing.member_changed(member("s1:alive"))
    assert missing.must_search()
    missing.member_changed(Member("s0", "::1", 8301, with_cluster(own.tags, "1" * 36)))
    assert not missing.must_search()


async def test_templates_are_expanded_for_each_attempt(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    found = [Interface(name="eth0", address=address) for address in ("10.0.0.1", "10.0.0.2")]
    monkeypatch.setattr(interfaces, "host_interfaces", iter([[], found]).__next__)
    pool = Pool("10.0.0.2")
    await keep_joining(pool, plan("{{ GetPrivateIPs }}", most=1))
    assert pool.asked == [("10.0.0.1", False), ("10.0.0.2", False)]
    assert "{{ GetPrivateIPs }} gives no address" in caplog.text
