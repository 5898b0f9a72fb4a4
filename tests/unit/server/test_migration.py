"""The steps of a migration, and its refusals."""

import asyncio
from unittest.mock import AsyncMock, patch

import pytest

from registry.acl.permissions import NO_PERMISSIONS
from registry.calls.cluster import FactsCall
from registry.calls.log_engines import MigrateCall, MovedCall, SealCall
from registry.errors import EngineUnavailable, PermissionDenied, RegistryError, Rejected, TimedOut
from registry.raft.membership import Seal
from registry.raft.shell.reports import FollowerView, LogStatus
from registry.testing.memory_engine import MemoryEngine
from support.agents.servers import LocalCluster
from support.timing.waiting import until


async def engines_of(cluster: LocalCluster) -> set[str]:
    return {(await each.server.ask(FactsCall())).log.engine for each in cluster.alive}


async def test_there_and_back_through_a_follower(cluster: LocalCluster) -> None:
    for to, number in (("raft", 0), ("one", 1), ("one", 1), ("two", 2), ("raft", 3)):
        report = await (await cluster.follower()).server.ask(MigrateCall(to=to))
        assert (report.log_generation.number, report.behind) == (number, [])
        assert await engines_of(cluster) == {to}


async def test_a_refusal_names_each_server_and_its_reason(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    odd, deaf = (each for each in cluster.alive if each is not leader)
    odd.engines = {**cluster.engines, "one": MemoryEngine()}
    with patch.dict(deaf.network.rpc.handlers) as handlers:
        del handlers[SealCall.method]
        with pytest.raises(
            Rejected, match=f"{odd.id}: it has no log .*{deaf.id}: .*{SealCall.method}"
        ):
            await odd.server.ask(MigrateCall(to="one"))
    with pytest.raises(Rejected, match=f"cannot migrate to three: server {leader.name}: "):
        await odd.server.ask(MigrateCall(to="three"))
    assert await engines_of(cluster) == {"raft"}
    await odd.server.ask(MigrateCall(to="two"))


@pytest.mark.parametrize(
    ("silence_ms", "reason"), [(5000, "does not respond"), (0, "is .* behind")]
)
async def test_all_servers_must_keep_up(
    cluster: LocalCluster, silence_ms: int, reason: str
) -> None:
    leader = await cluster.leader()
    with (
        patch.object(
            leader.driver, "followers", lambda: {"x": FollowerView(1, 1, silence_ms, True)}
        ),
        patch("registry.server.migration.TRAILING_ENTRIES_MAX", 0),
        pytest.raises(RegistryError, match=f"server x: it {reason}"),
    ):
        await leader.server.ask(MigrateCall(hop=1, to="one"))
    assert not cluster.engines["one"].logs


async def test_one_migration_at_a_time(cluster: LocalCluster) -> None:
    follower = await cluster.follower()
    may_answer = asyncio.Event()
    with patch.object(follower.driver, "validate_seal", lambda seal: may_answer.wait()):
        both = asyncio.gather(*(follower.server.ask(MigrateCall(to="one")) for _ in range(2)))
        await until(lambda: bool(cluster.engines["one"].logs))
        with pytest.raises(Rejected, match="a migration to one is in progress"):
            await follower.server.ask(MigrateCall(to="two"))
        may_answer.set()
        assert [report.log_generation.number for report in await both] == [1, 1]


async def test_the_report_names_a_server_that_has_not_moved(cluster: LocalCluster) -> None:
    late = await cluster.follower()
    with patch.dict(
        late.network.rpc.handlers, {MovedCall.method: AsyncMock(side_effect=TimedOut("late"))}
    ):
        assert (await late.server.ask(MigrateCall(to="one"))).behind == [late.id]


async def test_a_stranger_cannot_make_a_server_open_a_log(cluster: LocalCluster) -> None:
    await cluster.leader()
    for each in cluster.alive:
        with pytest.raises(PermissionDenied):
            await each.server.ask(SealCall(Seal(based_on=1, engine="one", name="guessed")))
    assert not cluster.engines["one"].logs


async def test_only_operators_read_why_an_engine_fails(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    await leader.server.ask(MigrateCall(to="one"))
    leader.driver.engine_health.failed(EngineUnavailable("one", "db.example refuses"))
    facts = await leader.server.ask(FactsCall())
    assert facts.log.problem == "db.example refuses"
    assert FactsCall().visible(NO_PERMISSIONS, facts).log == LogStatus("one", available=False)
