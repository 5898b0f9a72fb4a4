"""The leader's work with a real Raft driver, from its election to a restored state."""

import asyncio
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import Any

import pytest
from msgspec.structs import replace

from registry.calls.cluster import AutopilotCall, FactsCall, PeersCall
from registry.calls.dumps import DumpCall
from registry.errors import RegistryError, ServerTooOld, StorageError
from registry.raft.messages import Configuration, VotingRole
from registry.raft.messages import Peer as RaftServer
from registry.raft.shell.disk import ServerIdentity, bootstrap
from registry.raft.shell.settings import RaftSettings
from registry.server.server import Server
from registry.state.base import ReadOptions, Refused
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.queries import ListNodes
from registry.state.catalog.records import get_check, get_service
from registry.state.key_listings import KvKeys
from registry.state.kv import KvDelete, KvGet, KvSet
from registry.state.kv_expiry import next_purge_ms
from registry.state.level import FEATURE_LEVEL, FinishUpgrade, RaiseLevel, state_level
from registry.state.lock_commands import KvLock
from registry.state.locks import is_release_due
from registry.state.machine import encode_command
from registry.state.operator import SetAutopilot
from registry.state.sessions import SessionCreate, SessionDestroy, SessionRenew
from registry.storage.memory import MemoryStore
from registry.storage.store import Batch
from registry.values.members import MemberStatus
from support.agents.hosts import attach, server_without_agent, settings_of
from support.gossip.pool import FakePool, client_member, server_id, server_member
from support.timing.waiting import until
from support.upgrades.open_upgrade import founded_at

ME = server_id("a")


def make_server(store: MemoryStore, *, started_at: str = "10.0.0.1:8300", **of_host: Any) -> Server:
    """The only server of a cluster that was created at the address `started_at`."""
    bootstrap(store, Configuration((RaftServer(ME, started_at),)), ServerIdentity(ME))
    return server_on(store, **of_host)


def server_on(store: MemoryStore, **of_host: Any) -> Server:
    """A server that continues with the data in `store`."""
    settings = settings_of("a", ME, "10.0.0.1:8300", raft=RaftSettings(election_timeout_ms=200))
    network = replace(settings.network, bind_host="127.0.0.1", port=0)
    server = server_without_agent(replace(settings, network=network), store, **of_host)
    # The other servers do not exist.
    server.network.transport.set_peers = server.network.transport.send = lambda _: None
    server.reconciler.change_error = lambda change: None
    return server


@asynccontextmanager
async def one_server(*, started_at: str = "10.0.0.1:8300") -> AsyncIterator[Server]:
    """A cluster with one server, created at the address `started_at`."""
    async with running(make_server(MemoryStore(), started_at=started_at)) as server:
        yield server


@asynccontextmanager
async def running(server: Server) -> AsyncIterator[Server]:
    async with asyncio.TaskGroup() as group:
        task = group.create_task(server.run())
        await server.driver.wait_for_leader()
        yield server
        task.cancel()


def status(server: Server, node: str) -> str:
    check = get_check(server.machine.reader, node, "serfHealth")
    return "none" if check is None else check.status


async def test_a_single_server_registers_itself() -> None:
    async with one_server() as server:
        await until(lambda: status(server, "a") == "passing")
        service = get_service(server.machine.reader, "a", "consul")
        assert service is not None
        assert service.port == 8300


async def test_a_leader_follows_the_attached_gossip_pool() -> None:
    async with one_server() as server:
        pool = FakePool(server_member("a"), client_member("c"))
        attach(server, pool)
        await until(lambda: status(server, "c") == "passing")
        server.member_changed(pool.put(client_member("c", MemberStatus.FAILED)))
        await until(lambda: status(server, "c") == "critical")
        server.member_changed(pool.put(server_member("b", address="10.0.0.2")))
        await until(lambda: len(server.driver.configuration.servers) == 2)
        assert server.driver.configuration.servers[1].role is VotingRole.LEARNER
        facts = await server.ask(FactsCall())
        assert [entry["Node"] for entry in facts.configuration] == ["a", "b"]


async def test_a_moved_server_updates_its_address() -> None:
    async with one_server(started_at="10.9.9.9:8300") as server:
        await until(lambda: server.driver.configuration.servers[0].address == "10.0.0.1:8300")
        assert server.driver.configuration.servers[0].role is VotingRole.VOTER


async def test_the_next_leader_continues_to_release_locks() -> None:
    store = MemoryStore()

    def locked() -> int:
        return len(KvKeys().run(store)[1])

    async with running(make_server(store)) as server:
        await until(lambda: status(server, "a") == "passing")
        session = await server.write(SessionCreate(node="a", behavior="delete"))
        locks = (KvLock(key=b"%d" % at, session=session.id) for at in range(1000))
        assert all(await asyncio.gather(*map(server.write, locks)))
        assert await server.write(SessionDestroy(id=session.id)) is True
        assert is_release_due(store)
    left = locked()
    assert left > 0
    async with running(server_on(store)):
        await until(lambda: not is_release_due(store))
        assert locked() == 0


async def test_a_session_gets_its_timer_although_its_request_is_cancelled() -> None:
    async with one_server() as server, asyncio.TaskGroup() as group:
        await until(lambda: status(server, "a") == "passing")
        command = SessionCreate(id="abandoned", node="a", ttl_ns=60 * 10**9)
        request = group.create_task(server.proposer.propose(command))
        await asyncio.sleep(0)  # the command is queued now
        assert request.cancel()
        await until(lambda: len(server.sessions.timers) == 1)


async def test_a_session_is_not_due_while_its_renewal_waits_for_the_commit() -> None:
    async with one_server() as server:
        await until(lambda: status(server, "a") == "passing")
        session = await server.write(SessionCreate(node="a", ttl_ns=60 * 10**9))
        server.sessions.timers.reset({session.id: 0})
        renewal: asyncio.Future[Any] = asyncio.Future()
        server.sessions.observe(SessionRenew(id=session.id), renewal)
        assert server.sessions.timers._take_due() == []
        renewal.cancel()


@pytest.mark.parametrize("has_lease", [True, False])
async def test_a_renewal_enters_the_log_only_without_the_lease(has_lease: bool) -> None:
    async with one_server() as server:
        await until(lambda: status(server, "a") == "passing")
        session = await server.write(SessionCreate(node="a", ttl_ns=60 * 10**9))
        proposed: list[SessionRenew] = []
        server.proposer.subscribe([SessionRenew], lambda command, _: proposed.append(command))
        server.driver.try_lease_read = lambda: has_lease
        server.sessions.timers.forget(session.id)
        assert await server.write(SessionRenew(id=session.id.upper())) == session
        assert len(server.sessions.timers) == 1
        assert await server.write(SessionRenew(id=ME)) is None
        assert isinstance(await server.write(SessionRenew(id="x")), Refused)
        assert len(proposed) == (0 if has_lease else 2), "a malformed id never enters the log"


@pytest.mark.parametrize("has_clock_stepped", [False, True])
async def test_a_renewal_waits_for_the_outcome_of_a_proposed_expiry(
    has_clock_stepped: bool,
) -> None:
    """After a step of the clock, the expiry waits for its stamp, and is not yet in the log."""
    async with one_server() as server, asyncio.TaskGroup() as group:
        await until(lambda: status(server, "a") == "passing")
        created = SessionCreate(id=ME, node="a", ttl_ns=60 * 10**9, now_ms=1)
        session = await server.driver.submit(encode_command(created))
        server.driver.try_lease_read = lambda: True
        server.clock._accepted_s += 60 * has_clock_stepped
        group.create_task(server.sessions.timers.destroy(session.id))
        renewal = group.create_task(server.write(SessionRenew(id=session.id.upper())))
        assert await renewal is None


async def test_a_session_keeps_a_timer_if_its_expiry_is_refused() -> None:
    async with one_server() as server:
        await until(lambda: status(server, "a") == "passing")
        session = await server.write(SessionCreate(node="a", ttl_ns=60 * 10**9))
        server.sessions.timers.forget(session.id)
        assert await server.sessions.timers.destroy(session.id) is False
        assert len(server.sessions.timers) == 1


async def test_a_session_that_ends_with_its_node_leaves_no_timer() -> None:
    async with one_server() as server:
        for node in ("stays", "goes"):
            await server.write(Register(node=node, address="10.0.0.2"))
            await server.write(SessionCreate(node=node, node_checks=(), ttl_ns=60 * 10**9))
        assert len(server.sessions.timers) == 2
        await server.write(Deregister(node="goes"))
        assert len(server.sessions.timers) == 1


async def test_a_leader_removes_expired_tombstones() -> None:
    store = MemoryStore()
    async with running(make_server(store)) as server:
        await server.write(KvSet(key=b"a"))
        await server.driver.submit(encode_command(KvDelete(key=b"a", now_ms=1)))
    async with running(server_on(store)):
        await until(lambda: next_purge_ms(store) is None)


async def test_restored_sessions_get_new_timers() -> None:
    """A restored state may contain sessions that this leader never saw, and lack others."""
    async with one_server() as server:
        await until(lambda: status(server, "a") == "passing")
        await server.write(SessionCreate(node="a", ttl_ns=60 * 10**9))
        dump = await server.ask(DumpCall())
        raw = b"".join(dump.chunks)
        dump.close()
        await server.write(SessionCreate(node="a", ttl_ns=60 * 10**9))
        assert len(server.sessions.timers) == 2
        server.machine.restore([raw])
        await until(lambda: len(server.sessions.timers) == 1)


async def test_a_restored_catalog_is_reconciled() -> None:
    async with one_server() as server:
        await until(lambda: status(server, "a") == "passing")
        dump = await server.ask(DumpCall())
        raw = b"".join(dump.chunks)
        dump.close()
        pool = FakePool(server_member("a"), client_member("c"))
        attach(server, pool)
        await until(lambda: status(server, "c") == "passing")
        server.machine.restore([raw])
        assert status(server, "c") == "none"
        await until(lambda: status(server, "c") == "passing")


async def test_the_health_of_one_server() -> None:
    async with one_server() as server:
        await until(lambda: status(server, "a") == "passing")
        report = await server.ask(AutopilotCall())
        assert (report.healthy, report.failure_tolerance) == (True, 0)
        (health,) = report.servers
        assert (health.name, health.leader, health.voter) == ("a", True, True)
        assert health.last_index == server.driver.last_index


async def test_autopilot_uses_the_settings_of_an_operator() -> None:
    async with one_server() as server:
        await until(lambda: status(server, "a") == "passing")
        assert server.autopilot.inputs().settings.cleanup_dead_servers
        settings = server.settings.autopilot
        await server.write(SetAutopilot(settings=type(settings)(max_trailing_logs=7)))
        inputs = server.autopilot.inputs()
        assert inputs.settings.max_trailing_logs == 7
        assert not inputs.settings.cleanup_dead_servers


async def test_external_nodes_are_not_changed() -> None:
    async with one_server() as server:
        await server.write(Register(node="external", address="1.2.3.4"))
        assert await server.reconciler.pass_over_all()
        assert await server.reconciler.pass_over_all()
        result = await server.read(ListNodes(), ReadOptions())
        assert [node.node for node in result.value] == ["a", "external"]


@pytest.mark.parametrize("expect", [0, 3])
async def test_a_server_of_a_cluster_does_not_create_another(expect: int) -> None:
    async with one_server() as server:
        configuration = server.driver.configuration
        assert not (await server.ask(PeersCall())).is_blank
        assert (await server.ask(PeersCall())).peers == configuration.servers
        await server.bootstrap.run()  # returns at once
        assert server.driver.configuration == configuration


@pytest.mark.parametrize("writes_left", range(12))
async def test_a_server_stops_if_its_disk_fails_around_its_election(writes_left: int) -> None:
    """The leader's work fails at the moment of its cancellation, and must not continue."""

    class FailingStore(MemoryStore):
        writes_left = 1000

        def write(self, batch: Batch) -> None:
            self.writes_left -= 1
            if self.writes_left < 0:
                raise StorageError("input/output error")
            super().write(batch)

    store = FailingStore()
    causes: list[Exception] = []
    server = make_server(store, on_failure=causes.append)
    store.writes_left = writes_left

    async def write_on() -> None:
        while not causes:
            with suppress(RegistryError):
                await server.write(Register(node="external", address="1.2.3.4"))

    async with asyncio.TaskGroup() as group:
        writing = group.create_task(write_on())
        running = group.create_task(_failure_of(server.run()))
        done, _ = await asyncio.wait((running,), timeout=10)
        running.cancel()
        writing.cancel()
    assert done, "it goes on without its disk"
    assert running.result() == "input/output error"
    assert [type(cause) for cause in causes] == [StorageError]
    assert not server.driver.is_leader


async def _failure_of(work: Coroutine[Any, Any, None]) -> str:
    try:
        await work
    except StorageError as cause:
        return str(cause)
    return ""


async def test_a_leader_refuses_commands_that_other_servers_do_not_know(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with one_server() as server:
        monkeypatch.setattr(KvSet, "level", 99)
        with pytest.raises(ServerTooOld, match=r"server a is too old .* feature level 99"):
            await server.write(KvSet(key=b"k"))
        monkeypatch.undo()
        _, entry = KvGet(key=b"k").run(server.machine.reader)
        assert entry is None
        assert await server.write(KvSet(key=b"k"))


async def test_a_leader_notices_that_a_server_was_downgraded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("registry.state.level.FEATURE_LEVEL", FEATURE_LEVEL + 1)
    async with one_server() as server:
        pool = FakePool(server_member("a", ft_level=str(FEATURE_LEVEL)))
        attach(server, pool)
        monkeypatch.setattr(KvSet, "level", FEATURE_LEVEL)
        assert await server.write(KvSet(key=b"k"))
        server.member_changed(pool.put(server_member("a", ft_level="1")))
        with pytest.raises(ServerTooOld):
            await server.write(KvSet(key=b"k"))


async def test_a_command_above_the_level_of_the_state_waits_for_the_operator(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise the old version would start on data that it cannot read."""
    with founded_at(FEATURE_LEVEL - 1):
        async with one_server() as server:
            monkeypatch.setattr(KvSet, "level", FEATURE_LEVEL)
            with pytest.raises(ServerTooOld, match=r"KvSet needs .* operator finish-upgrade"):
                await server.write(KvSet(key=b"k"))
            assert state_level(server.machine.reader) == FEATURE_LEVEL - 1
            await server.write(FinishUpgrade(to=FEATURE_LEVEL))
            assert await server.write(KvSet(key=b"k"))


async def test_a_leader_proposes_no_level_above_its_own() -> None:
    """That entry would stop all servers for good. Without access control any agent can ask for
    it, and any member of the pool can announce a level under the id of a server."""
    async with one_server() as server:
        forged = server_member("forged", id=ME, ft_level="99")
        attach(server, FakePool(server_member("a"), forged))
        with pytest.raises(ServerTooOld, match="server a is too old"):
            await server.write(RaiseLevel(to=FEATURE_LEVEL + 1))


async def test_the_level_of_the_state_stays_below_that_of_an_old_server() -> None:
    """The level changes what commands do, so the old server would reach another state."""
    async with one_server() as server:
        attach(server, FakePool(server_member("a", ft_level="1")))
        with pytest.raises(ServerTooOld):
            await server.write(RaiseLevel(to=2))
