"""After a loss of data, discovery waits for the live agents. At other times it waits for nobody."""

import asyncio
import io
import time
from collections.abc import AsyncIterator
from contextlib import closing
from unittest.mock import Mock

import pytest

from registry.api_objects.diagnostics import BlockedRecord
from registry.calls.syncs import AgentProof, SyncReportCall
from registry.errors import CatalogCold
from registry.membership.agent_tags import CLIENT_ROLE, PROOF_TAG, proof_tag
from registry.rpc.stream import Hello
from registry.server import catalog_completeness
from registry.server.cluster import resync
from registry.server.restores import replace_state
from registry.server.server import Server
from registry.state.base import ReadOptions
from registry.state.catalog.health import ServiceHealth
from registry.state.cluster import cluster_identity
from registry.state.data_loss import MarkComplete, MarkIncomplete, last_loss
from registry.state.kv import KvGet
from registry.values.members import Member, MemberStatus
from support.agents.servers import DATACENTER, cluster_of, steady_cluster_of
from support.agents.state import newest_replica
from support.timing.waiting import until

WEB = ServiceHealth(name="web")
STALE = ReadOptions(mode="stale")
FORMER_AGENT = Hello(DATACENTER, "n1", former_cluster="former")


@pytest.fixture(autouse=True)
def _only_agents_end_a_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resync, "ARRIVAL_S", 0)
    monkeypatch.setattr(resync, "RECONNECT_S", 0)
    monkeypatch.setattr(resync, "WAIT_S", 3600)


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    async with cluster_of(1) as cluster:
        found = (await cluster.leader()).server
        await found.read(WEB, STALE)
        yield found


def client_member(name: str, status: MemberStatus = MemberStatus.ALIVE) -> Member:
    tags = {"role": CLIENT_ROLE, "dc": DATACENTER, PROOF_TAG: proof_tag(name)}
    return Member(name, "10.0.0.1", 8301, tags, status)


async def report_sync(server: Server, name: str, *blocked: BlockedRecord) -> None:
    proof = AgentProof(name, name)
    epoch = await server.syncs.report(SyncReportCall(proof=proof, blocked=blocked))
    call = SyncReportCall(proof=proof, synced=epoch, blocked=blocked)
    async with asyncio.TaskGroup() as group:
        held = group.create_task(server.syncs.report(call))
        await until(lambda: name not in server.syncs.unsynced_agents())
        held.cancel()


async def restore(server: Server) -> None:
    with closing(server.machine.snapshot()) as snapshot:
        dump = b"".join(server.machine.dump(snapshot))
    assert await replace_state(server.write, io.BytesIO(dump)) is None


def is_incomplete(server: Server) -> bool:
    return server.reads.may_lack_records(WEB)


async def test_a_restore_holds_discovery_until_each_live_agent_has_synced(server: Server) -> None:
    for name in ("synced", "refused", "failed"):
        server.member_changed(client_member(name))
    await report_sync(server, "synced")
    await restore(server)
    assert len(server.syncs.unsynced_agents()) == 3
    async with asyncio.TaskGroup() as group:
        reading = group.create_task(server.read(WEB, STALE))
        await server.read(KvGet(key=b"a"), STALE)
        await report_sync(server, "synced")
        await report_sync(server, "refused", BlockedRecord("", "node", "", "", "unknown-token", ""))
        assert not reading.done()
        server.member_changed(client_member("failed", MemberStatus.FAILED))
    assert reading.result().value == []


async def test_a_silent_agent_holds_discovery_only_until_the_limit(
    server: Server, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(resync, "WAIT_S", 0.01)
    server.member_changed(client_member("silent"))
    await restore(server)
    await server.read(WEB, STALE)
    assert "have not synced: agents=1 first=silent" in caplog.text


async def test_only_servers_that_have_just_started_wait_for_further_agents(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resync, "RECONNECT_S", 0.5)
    server.member_changed(client_member("n1"))
    await server.write(MarkIncomplete(cause="rebuild"))
    arrived_s = time.monotonic()
    await report_sync(server, "n1")
    await server.read(WEB, STALE)
    assert time.monotonic() >= arrived_s + 0.5

    monkeypatch.setattr(resync, "RECONNECT_S", 3600)
    await restore(server)
    await report_sync(server, "n1")
    assert (await server.read(WEB, STALE)).value == []


async def test_all_servers_wait_after_a_former_agent_has_called_a_follower() -> None:
    async with steady_cluster_of(3) as cluster:
        leader = (await cluster.leader()).server
        follower = (await cluster.follower()).server
        servers = [each.server for each in cluster.members]
        await until(lambda: not any(map(is_incomplete, servers)))
        leader.member_changed(client_member("n1"))
        follower.network.hellos.publish(FORMER_AGENT)
        assert is_incomplete(follower)
        await until(lambda: all(last_loss(each.machine.reader).is_incomplete for each in servers))
        assert all(map(is_incomplete, servers))
        await report_sync(leader, "n1")
        await until(lambda: not any(map(is_incomplete, servers)))
        follower.network.hellos.publish(FORMER_AGENT)  # a rebuild counts once
        assert not is_incomplete(follower)


async def test_a_forwarded_read_does_not_overtake_the_news_of_a_rebuild() -> None:
    async with steady_cluster_of(3) as cluster:
        leader = (await cluster.leader()).server
        follower = (await cluster.follower()).server
        await until(lambda: not (is_incomplete(leader) or is_incomplete(follower)))
        follower.network.hellos.publish(FORMER_AGENT)
        await follower.read(WEB, ReadOptions())
        loss = last_loss(leader.machine.reader)
        assert (loss.cause, loss.is_incomplete) == ("rebuild", False)


async def test_a_watch_wakes_although_a_blank_server_had_reached_its_index(server: Server) -> None:
    key = KvGet(key=b"a")
    index = (await server.read(key, ReadOptions())).index
    server.network.hellos.publish(FORMER_AGENT)
    await server.read(WEB, STALE)
    assert (await server.read(key, ReadOptions())).index > index


async def test_only_a_former_agent_at_young_servers_begins_a_wait(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = cluster_identity(server.machine.reader).id
    server.network.hellos.publish(Hello(DATACENTER, "n1"))
    server.network.hellos.publish(Hello(DATACENTER, "n1", cluster=own))
    monkeypatch.setattr(catalog_completeness, "time", Mock(monotonic=lambda: float("inf")))
    server.network.hellos.publish(FORMER_AGENT)
    assert not is_incomplete(server)


async def test_a_blank_server_waits_for_its_data_and_a_restarted_one_for_nobody() -> None:
    async with cluster_of(1) as cluster:
        (member,) = cluster.members
        assert is_incomplete(member.server)
        await cluster.leader()
        await cluster.kill(member)
        cluster.restart(member)
        member.server.member_changed(client_member("silent"))
        assert not is_incomplete(member.server)
        await member.server.read(WEB, ReadOptions())


async def test_a_read_that_has_waited_in_vain_does_not_blame_the_leader() -> None:
    async with cluster_of(1, hold_timeout_s=0.05) as cluster:
        server = (await cluster.leader()).server
        server.member_changed(client_member("silent"))
        await server.proposer.propose(MarkIncomplete(cause="recovery"))
        with pytest.raises(CatalogCold) as raised:
            await server.read(WEB, STALE)
        assert "leader" not in str(raised.value)


def test_the_end_of_one_wait_does_not_end_the_next() -> None:
    replica = newest_replica()
    replica.apply(MarkIncomplete(cause="recovery"))
    first = last_loss(replica.machine.reader)
    replica.apply_all([MarkIncomplete(cause="rebuild"), MarkComplete(loss_index=first.index)])
    assert last_loss(replica.machine.reader).is_incomplete
