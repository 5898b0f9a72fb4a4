"""The views of a client agent, with real servers. `tests/simulation` has them under faults."""

import asyncio
import gc
import itertools
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from itertools import cycle
from typing import Any
from unittest.mock import Mock, patch
from weakref import WeakSet

import pytest
from msgspec.structs import replace

from registry.agent import reads as reads_module
from registry.agent.client_backend import ClientBackend
from registry.agent.reads import wait_at_any_age
from registry.agent.roles.client import ClientRole
from registry.agent.telemetry.metrics import Metrics
from registry.agent.views import cache, remote
from registry.agent.views.remote import RemoteView, RemoteViews
from registry.agent.views.subscription import Subscription
from registry.agent.views.view import View, Views
from registry.calls.base import CallTarget, decode, encode
from registry.calls.state import FOLLOW, NEXT
from registry.config.values import Acl, AgentConfig, Performance
from registry.errors import (
    NotFound,
    RateLimited,
    ServerTooOld,
    TokenNotFound,
    Unavailable,
    WaitedTooLong,
)
from registry.rpc.connection import Connection, dial
from registry.rpc.pool import Pool, RpcPoolSettings
from registry.rpc.stream import Hello
from registry.server.acl.authorizer import Authorizer
from registry.server.acl.stored_grants import StoredGrants
from registry.server.reads.read_runner import Reads
from registry.server.server import Server
from registry.server.views import subscriptions
from registry.server.views.history import History
from registry.server.views.messages import (
    Current,
    Ended,
    Follow,
    FollowCall,
    Piece,
    TokenTerms,
    Update,
    Updates,
)
from registry.server.views.rows import Content
from registry.state.base import Query, ReadOptions, ReadResult
from registry.state.catalog.addresses import FindAddress
from registry.state.catalog.commands import Register
from registry.state.catalog.health import (
    AllHealth,
    ChecksInState,
    NodeChecks,
    ServiceChecks,
    ServiceHealth,
)
from registry.state.catalog.queries import ListNodes, ListServices, NodeServices, ServiceNodes
from registry.state.key_listings import KvKeys, KvList
from registry.state.kv import KvDelete, KvGet, KvSet
from registry.state.machine import SCHEMA, encode_query
from registry.state.sessions import SessionList
from registry.values.catalog import SERF_CHECK_ID, Check, Service
from registry.values.telemetry.recorder import NullRecorder
from support.access.guarded import Guarded, guarded_agent, rules
from support.agents.servers import LocalCluster, LocalServer, cluster_of
from support.inputs.families import REMEDY, family_queries
from support.timing.waiting import until

KEY = KvGet(key=b"a")
KEYS = KvList(prefix=b"")


@asynccontextmanager
async def views_at(addresses: Sequence[str], acl: Acl | None = None) -> AsyncIterator[RemoteViews]:
    pool = Pool(Hello("dc1", "client"), RpcPoolSettings(silence_max_s=60))
    backend = ClientBackend(pool, hold_timeout_s=30, count=lambda name: None)
    backend.set_servers(addresses)
    views = RemoteViews(backend, 16 << 20, NullRecorder(), acl)
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(each.run()) for each in (backend, views)]
        try:
            yield views
        finally:
            for task in tasks:
                task.cancel()


async def followed(views: RemoteViews, query: Query, token: str = "") -> RemoteView:
    await views.open(query, token)
    view = views.table.get((encode_query(query), token))
    assert view is not None
    await until(lambda: view.is_confirmed, "the server's confirmation")
    return view


def keys_of(view: View) -> list[bytes]:
    return [key for key, _ in view.result.value]


@pytest.fixture
async def member(cluster: LocalCluster) -> LocalServer:
    leader = await cluster.leader()
    await leader.server.write(KvSet(key=b"a", value=b"1"))
    return leader


@pytest.fixture
def server(member: LocalServer) -> Server:
    return member.server


async def write_instance(server: Server, node: str, port: int) -> None:
    service = Service(id="web", name="web", port=port)
    await server.write(Register(node=node, address="10.0.0.1", service=service))


@pytest.mark.parametrize(
    ("node", "statuses", "is_kept"),
    [
        pytest.param("client", "passing critical", True, id="taken for dead"),
        pytest.param("client", "passing critical passing", True, id="and back already"),
        pytest.param("client", "critical passing", False, id="started after a failure"),
        pytest.param("other", "passing critical", False, id="another node"),
    ],
)
async def test_only_an_agent_that_was_taken_for_dead_keeps_its_answers_for_a_while(
    member: LocalServer,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    node: str,
    statuses: str,
    is_kept: bool,
) -> None:
    async def set_status(status: str) -> None:
        check = Check(check_id=SERF_CHECK_ID, status=status)
        await member.server.write(Register(node=node, address="10.0.0.1", checks=(check,)))

    monkeypatch.setattr(remote, "RECOVERY_S", 3600)
    first, *later = statuses.split()
    await set_status(first)
    async with views_at([member.address]) as views:
        view = await followed(views, KEYS)
        for status in later:
            await set_status(status)
        await member.server.write(KvSet(key=b"b"))
        await until(lambda: "for dead" in caplog.text or b"b" in keys_of(view))
        assert keys_of(await views.open(KEYS, "")) == ([b"a"] if is_kept else [b"a", b"b"])


async def test_views_of_each_shape_follow_the_state(member: LocalServer, server: Server) -> None:
    queries = [KEY, KEYS, KvKeys(prefix=b""), ListServices(), NodeServices(node="n1")]
    queries += [ServiceHealth(name="web"), ServiceNodes(name="web")]
    async with views_at([member.address]) as views:
        opened = [await followed(views, query) for query in queries]

        async def are_equal() -> bool:
            read = [await server.read(query, ReadOptions(mode="stale")) for query in queries]
            return [each.result.value for each in opened] == [each.value for each in read]

        for port, command in enumerate([KvSet(key=b"b", value=b"2"), KvDelete(key=b"a")], 1):
            await server.write(command)
            await write_instance(server, f"n{port}", port)
            await until(are_equal)
        assert [views.find(query, "") for query in queries] == opened


async def test_rows_that_have_not_changed_stay_the_same(member: LocalServer) -> None:
    await member.server.write(KvSet(key=b"a", value=bytes(1000)))
    async with views_at([member.address]) as views:
        first = (await views.open(KEYS, "")).result
        view = await followed(views, KEYS)
        assert view.use(first)
        await member.server.write(KvSet(key=b"b", value=b"2"))
        await view.changed(first.index)
        assert (keys_of(view), view.use(first)) == ([b"a", b"b"], False)
        assert view.result.value[0] is first.value[0]


async def test_a_large_result_arrives_whole(member: LocalServer) -> None:
    values = [bytes([number]) * 200_000 for number in range(4)]
    async with views_at([member.address]) as views:
        view = await followed(views, KvList(prefix=b"large/"))
        writes = [KvSet(key=b"large/%d" % value[0], value=value) for value in values]
        await asyncio.gather(*map(member.server.write, writes))
        await until(lambda: [entry.value for _, entry in view.result.value] == values)


async def test_a_costly_result_rests_but_delays_no_other_view_or_new_follower(
    member: LocalServer, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A token whose permissions have changed is a new follower too."""
    read_as = Reads.read_as

    async def read_slowly(reads: Reads, *arguments: Any) -> Any:
        await asyncio.sleep(0.005)  # the clock of the loop may count milliseconds
        return await read_as(reads, *arguments)

    monkeypatch.setattr(Reads, "read_as", read_slowly)
    monkeypatch.setattr(AllHealth, "rest_factor", AllHealth.rest_factor * 10**9)
    monkeypatch.setattr("registry.server.views.results.PAUSE_S_MAX", 0)
    await write_instance(server, "n1", 1)
    async with views_at([member.address]) as views, views_at([member.address]) as others:
        costly = await followed(views, AllHealth())
        cheap = await followed(views, ServiceHealth(name="web"))
        first = costly.result
        for port in range(2, 6):
            index = cheap.result.index
            await write_instance(server, f"n{port}", port)
            await cheap.changed(index)
        assert len(cheap.result.value) == 5
        assert costly.result is first
        async with asyncio.timeout(10):
            await followed(others, AllHealth())
            await until(lambda: len(costly.result.value) >= len(first.value) + 4)


async def test_agents_share_a_result_and_it_ends_with_them(member: LocalServer) -> None:
    results = member.server.subscriptions.results
    async with views_at([member.address]) as one, views_at([member.address]) as other:
        await followed(one, KEY)
        await followed(other, KEY)
        assert len(results) == 1
    await until(lambda: not results)
    assert member.server.subscriptions.memory.held == 0


async def test_the_rows_of_an_ended_view_are_freed_at_once(
    member: LocalServer, request: pytest.FixtureRequest
) -> None:
    gc.disable()
    request.addfinalizer(gc.enable)
    histories = WeakSet[History]()

    def new_history(content: Content) -> History:
        histories.add(history := History(content))
        return history

    with patch("registry.server.views.results.History", new_history):
        async with views_at([member.address]) as views:
            await followed(views, KEY)
            assert histories
    await until(lambda: not member.server.subscriptions.results)
    assert not histories


async def test_an_idle_view_is_dropped_on_both_sides(
    member: LocalServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with views_at([member.address]) as views:
        idle = await followed(views, KEY)
        awaited = await followed(views, KEYS)
        async with asyncio.TaskGroup() as group:
            group.create_task(awaited.changed(awaited.result.index))
            await until(lambda: awaited.waiters)
            monkeypatch.setattr(cache, "IDLE_S", 0)
            await member.server.write(KvSet(key=b"b", value=b"2"))
        assert (idle.is_dropped, keys_of(awaited)) == (True, [b"a", b"b"])
        await until(lambda: len(member.server.subscriptions.results) < 2)


async def test_a_view_ages_in_an_outage_and_then_resumes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("registry.agent.views.view.AGE_S_MIN", 0)
    async with cluster_of(1) as cluster, views_at(cluster.addresses) as views:
        member = await cluster.leader()
        view = await followed(views, KEY)
        await cluster.kill(member)
        await until(lambda: not view.is_confirmed)
        assert view.age_s > 0
        assert views.find(KEY, "") is view
        cluster.restart(member)
        await (await cluster.leader()).server.write(KvSet(key=b"a", value=b"2"))
        await until(lambda: view.result.value and view.age_s == 0)


async def test_a_view_ages_at_a_server_without_a_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("registry.agent.views.view.AGE_S_MIN", 0)
    async with cluster_of(2) as cluster:
        follower = await cluster.follower()
        async with views_at([follower.address]) as views:
            view = await followed(views, KEY)
            await until(lambda: view.age_s == 0)
            await cluster.kill(next(each for each in cluster.members if each is not follower))
            await until(lambda: view.is_confirmed and view.age_s > 0)


async def test_a_view_ages_while_the_server_rejects_the_subscription(member: LocalServer) -> None:
    rpc = member.network.rpc
    handlers = rpc.handlers
    rpc.handlers = {name: each for name, each in handlers.items() if name != FOLLOW}
    async with views_at([member.address]) as views:
        view = await views.open(KEY, "")
        await until(lambda: view.age_s)
        await member.server.write(KvSet(key=b"a", value=b"2"))
        rpc.handlers = handlers
        await until(lambda: view.result.value.value == b"2" and not view.age_s)


@pytest.mark.parametrize("has_room", [True, False])
async def test_a_cached_waiter_whose_view_is_evicted_waits_at_a_server_unless_there_is_room(
    member: LocalServer, has_room: bool
) -> None:
    async with views_at([member.address]) as views, asyncio.TaskGroup() as group:
        view = await followed(views, KEY)
        options = ReadOptions(min_index=view.result.index, wait_ms=600_000)
        waiter = group.create_task(wait_at_any_age(views, view, options))
        names = (b"missing/%d" % number for number in itertools.count())
        while not has_room and views.has_room():
            await views.open(KvGet(key=next(names)), "")
        await followed(views, KvGet(key=next(names)))  # the waiter waits by now
        views.table.drop((encode_query(KEY), ""))
        if has_room:
            await until(lambda: views.peek(KEY, ""))
            await member.server.write(KvSet(key=b"a", value=b"2"))
            assert (await waiter).result.value.value == b"2"
        else:
            rest = await waiter
            assert (rest.min_index, rest.wait_ms > 0) == (options.min_index, True)
            assert views.peek(KEY, "") is None


@pytest.mark.parametrize("megabytes", [0, 1])
def test_the_memory_of_views_is_configurable(megabytes: int) -> None:
    config = AgentConfig(performance=Performance(view_cache_mb=megabytes))
    assert ClientRole(config, "", None, Metrics()).views.covers(KEY) == bool(megabytes)


# The server's side


@asynccontextmanager
async def subscribed(
    member: LocalServer, query: Query, position: int = 0
) -> AsyncIterator[Connection]:
    connection = await dial(member.address, Hello("dc1", "client"))
    try:
        follow = Follow(1, encode_query(query), "", b"", position)
        await connection.call(FOLLOW, encode(FollowCall(True, [], [follow])))
        yield connection
    finally:
        connection.close()


async def next_updates(connection: CallTarget) -> list[Update]:
    while not (updates := decode(await connection.call(NEXT, b""), Updates).updates):
        pass
    return updates


async def test_a_slow_agent_gets_only_the_latest_result(member: LocalServer) -> None:
    async with subscribed(member, KEY) as slow, views_at([member.address]) as views:
        await next_updates(slow)
        view = await followed(views, KEY)
        for value in (b"2", b"3", b"4"):
            await member.server.write(KvSet(key=b"a", value=value))
            await until(lambda: view.result.value.value == value)  # noqa: B023
        piece, current = await next_updates(slow)
        assert (type(piece), type(current)) == (Piece, Current)
        assert current.version.digest == view.digest


async def test_a_server_keeps_no_pieces_of_a_view_that_has_ended(member: LocalServer) -> None:
    """They would count against no limit."""
    for key in (b"large/1", b"large/2"):
        await member.server.write(KvSet(key=key, value=bytes(subscriptions.ANSWER_BYTES)))
    async with subscribed(member, KvList(prefix=b"large/")) as connection:
        assert [type(each) for each in await next_updates(connection)] == [Piece]
        other = Follow(2, encode_query(KEY), "", b"", 0)
        await connection.call(FOLLOW, encode(FollowCall(False, [1], [other])))
        assert {each.view for each in await next_updates(connection)} == {2}


async def test_a_server_that_is_behind_sends_nothing_until_it_has_caught_up(
    member: LocalServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subscriptions, "LOST_S", 3600)
    position = member.server.machine.index + 10
    async with subscribed(member, KEY, position) as connection:
        answer = decode(await connection.call(NEXT, b""), Updates)
        assert (answer.updates, answer.is_behind) == ([], True)
        for number in range(10):
            await member.server.write(KvSet(key=b"a", value=b"%d" % number))
        *_, current = await next_updates(connection)
        assert current.version.index >= position


async def test_a_leader_that_stays_behind_starts_the_view_again(
    member: LocalServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subscriptions, "LOST_S", -1)
    async with subscribed(member, KEY, position=1 << 50) as connection:
        *_, current = await next_updates(connection)
        assert current.position <= member.server.machine.index


async def test_a_new_cluster_need_not_reach_the_index_of_the_former(
    member: LocalServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subscriptions, "LOST_S", 3600)  # as at a follower
    async with views_at([member.address]) as views:
        view = await followed(views, KEY)
        connection = await views.backend.connect(member.address)
        view.position = views.position = 1 << 50
        monkeypatch.setattr(views, "_has_new_cluster", lambda: True)
        connection.close()
        await member.server.write(KvSet(key=b"a", value=b"2"))
        await until(lambda: view.result.value.value == b"2")


async def test_a_server_judges_a_cached_watch_that_is_ahead_of_its_view(
    member: LocalServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reads_module, "LAG_S", 0.01)
    async with views_at([member.address]) as views:
        view = await followed(views, KEY)
        options = ReadOptions(min_index=1 << 50, wait_ms=600_000)
        async with asyncio.timeout(30):
            assert isinstance(await reads_module.wait_at_any_age(views, view, options), ReadOptions)


async def test_the_end_of_an_outage_wakes_a_watch_that_is_ahead_of_its_view() -> None:
    views = Mock(silence_s=lambda: 0)
    old = ReadResult(index=5, value=None, last_contact_ms=60_000)
    view = RemoteView(views, 0, KEY, (b"", ""), old, Mock(), TokenTerms(), 0)
    async with asyncio.TaskGroup() as group:
        watch = group.create_task(view.changed(99))
        await until(lambda: view.waiters)
        view.confirm(Mock(terms=TokenTerms()))
        await until(watch.done)


async def test_a_server_ends_a_view_of_a_query_that_has_none(member: LocalServer) -> None:
    async with subscribed(member, SessionList()) as connection:
        assert [type(each) for each in await next_updates(connection)] == [Ended]


async def test_a_server_without_memory_ends_views_and_subscriptions(member: LocalServer) -> None:
    memory = member.server.subscriptions.memory
    memory.total = 1000
    async with subscribed(member, KEY) as connection:
        assert [each.fault.kinds[0] for each in await next_updates(connection)] == ["Overloaded"]
    memory.total = 100
    async with subscribed(member, KEY) as connection:
        with pytest.raises(NotFound):
            await next_updates(connection)
    assert memory.held == 0


async def test_following_counts_for_the_rate_limit(member: LocalServer) -> None:
    def refuse(*request: object) -> None:
        raise RateLimited

    member.limit = refuse
    with pytest.raises(RateLimited):
        async with subscribed(member, KEY):
            pass


async def test_each_followed_view_counts_and_refused_ones_are_sent_again(
    member: LocalServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.agent.views.subscription._REFUSED_PAUSE_S", 0)
    queries = [KEY, KEYS, ListNodes()]
    admitted = []
    is_refused = cycle([False, True])

    def limit(request: object, *_: object) -> None:
        if next(is_refused):
            raise RateLimited
        admitted.append(request)

    async with views_at([member.address]) as views:
        opened = [await followed(views, query) for query in queries]
        member.limit = limit
        (await views.backend.connect(member.address)).close()
        await until(lambda: len(admitted) >= 3 and all(each.is_confirmed for each in opened))
        assert admitted == queries


async def test_a_first_read_is_not_older_than_the_position_of_the_agent() -> None:
    async with cluster_of(2, hold_timeout_s=0.1) as cluster:
        follower = await cluster.follower()
        await cluster.kill(next(each for each in cluster.members if each is not follower))
        async with views_at([follower.address]) as views:
            await views.open(KEY, "")
            views.position = follower.server.machine.index + 1000
            with pytest.raises(Unavailable):
                await views.open(KEYS, "")


# Access control


async def write_two_keys(agent: Guarded) -> None:
    for key in "ab":
        await agent.ok(f"PUT kv/{key}", body=1)


pytestmark = [pytest.mark.agent(prepare=write_two_keys), pytest.mark.cluster(servers=1)]


def views_of(agent: Guarded, acl: Acl | None = None) -> Any:
    return views_at([f"127.0.0.1:{agent.ports.server}"], acl)


async def test_a_view_follows_the_policies_and_the_end_of_its_token(agent: Guarded) -> None:
    issued = await agent.issue(rules(key="a:read"))
    twin = await agent.ok("PUT acl/token", body={"Policies": [{"ID": issued.policy}]})
    async with views_of(agent) as views:
        view, of_twin, anonymous = [
            await followed(views, KEYS, token) for token in (issued.secret, twin["SecretID"], "")
        ]
        assert [keys_of(each) for each in (view, of_twin, anonymous)] == [[b"a"], [b"a"], []]
        gauges = (await agent.ok("GET agent/metrics"))["Gauges"]
        assert [each["Value"] for each in gauges if each["Name"].endswith("server.results")] == [2]

        policy = {"Name": "changed", "Rules": rules(key="b:read")}
        await agent.ok(f"PUT acl/policy/{issued.policy}", body=policy)
        await until(lambda: keys_of(view) == [b"b"])

        await agent.ok(f"DELETE acl/token/{issued.accessor}")
        await until(lambda: not view.use(view.result))
        with pytest.raises(TokenNotFound):
            await views.open(KEYS, issued.secret)
        await agent.ok("PUT kv/bb", body=1)
        await until(lambda: keys_of(of_twin) == [b"b", b"bb"])
        assert (keys_of(view), keys_of(anonymous), len(views.table)) == ([b"b"], [], 2)


@pytest.mark.parametrize("is_deleted", [True, False])
async def test_one_update_revokes_a_token_on_the_whole_agent(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch, is_deleted: bool
) -> None:
    issued = await agent.issue(rules(key="a:read"))
    changed = []
    async with views_of(agent) as views:
        views.token_changes.subscribe(changed.append)
        forgotten = await followed(views, KEY, issued.secret)
        await followed(views, KEYS, issued.secret)
        assert not changed
        before = views.position
        notify = subscriptions._FollowedView.notify
        # As if the server failed after the first update.
        monkeypatch.setattr(
            subscriptions._FollowedView, "notify", lambda view: view.query == KEY or notify(view)
        )
        if is_deleted:
            await agent.ok(f"DELETE acl/token/{issued.accessor}")
        else:
            await agent.ok(f"PUT acl/policy/{issued.policy}", body={"Name": "empty"})
        await until(lambda: changed)
        assert (changed, forgotten.use(forgotten.result)) == ([issued.secret], False)
        assert views.position > before


async def test_a_view_of_a_former_cluster_stays_until_its_token_exists_again(
    agent: Guarded,
) -> None:
    issued = await agent.issue(rules(key="a:read"))
    async with views_of(agent) as views:
        views.cluster_id = lambda: "former"
        view = await followed(views, KEY, issued.secret)
        views.cluster_id = lambda: "new"
        with patch.object(views._servers, "connect", side_effect=Unavailable("rebuilt")):
            assert views._subscription is not None
            views._subscription._connection.close()
            await until(lambda: not view.is_confirmed)
            await agent.ok(f"DELETE acl/token/{issued.accessor}")
        await followed(views, KEY, (await agent.issue(rules(key="a:read"))).secret)
        with pytest.raises(TokenNotFound):
            await views.open(KEYS, issued.secret)
        assert (view.use(view.result), view.is_confirmed) == (True, False)

        again = {"SecretID": issued.secret, "Policies": [{"ID": issued.policy}]}
        terms = view.terms
        accessor = (await agent.ok("PUT acl/token", body=again))["AccessorID"]
        await until(lambda: view.is_confirmed)
        assert view.terms == terms  # so the token's other views keep answering
        await agent.ok(f"DELETE acl/token/{accessor}")
        await until(lambda: view.is_dropped)


async def test_a_view_of_a_new_token_waits_for_a_server_that_has_it(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    read = Views.read
    positions = []

    async def at_the_leader(*arguments: Any) -> Any:
        return replace(await read(*arguments), mode="default")

    def follow(self: Subscription, view: Follow, original: Any = Subscription.follow) -> None:
        positions.append(view.position)
        original(self, view)

    monkeypatch.setattr(Views, "read", at_the_leader)
    monkeypatch.setattr(Subscription, "follow", follow)
    issued = await agent.issue(rules(key="a:read"))
    async with views_of(agent) as views:
        await followed(views, KEY, issued.secret)
    assert positions[0] >= (await agent.ok(f"GET acl/token/{issued.accessor}"))["CreateIndex"]


@pytest.mark.parametrize("is_stored", [True, False])
async def test_a_slow_lookup_of_one_token_delays_no_other_revocation(
    monkeypatch: pytest.MonkeyPatch, is_stored: bool
) -> None:
    """As outside the primary datacenter, where some tokens are stored and others looked up."""

    async def look_up(self: Authorizer, token: str, ignores_token: bool) -> None:
        if token == slow.secret:
            await asyncio.Event().wait()
        elif token in remote_tokens:
            raise TokenNotFound

    monkeypatch.setattr(StoredGrants, "recheck_s", 0.05)
    async with guarded_agent() as agent, views_of(agent) as views:
        slow, revoked = [await agent.issue(rules(key="a:read")) for _ in range(2)]
        await followed(views, KEY, slow.secret)
        view = await followed(views, KEY, revoked.secret)
        remote_tokens = [slow.secret] if is_stored else [slow.secret, revoked.secret]
        monkeypatch.setattr(Authorizer, "needs_preparation", lambda _, t: t in remote_tokens)
        monkeypatch.setattr(Authorizer, "prepare", look_up)
        if is_stored:
            await agent.ok(f"DELETE acl/token/{revoked.accessor}")
        await until(lambda: view.is_dropped)


async def test_each_token_sees_what_it_would_read(agent: Guarded) -> None:
    queries = [KEYS, KvList(prefix=b"b"), KvKeys(prefix=b""), KvKeys(prefix=b"none"), ListNodes()]
    queries += [ListServices(), ListServices(node_meta={"rack": "1"}), NodeServices(node="n2")]
    queries += [ServiceHealth(name="web"), ServiceHealth(name="none"), ServiceNodes(name="web")]
    queries += [NodeChecks(node="none"), ServiceChecks(name="web"), ChecksInState(state="any")]
    queries += [AllHealth(), FindAddress(address="10.0.0.1")]
    kept = {each for each in SCHEMA.queries if each.cache_policy and ".state." in each.__module__}
    queries += [each for each in family_queries("web") if type(each) in kept]
    assert {KvGet, *map(type, queries)} == kept, REMEDY  # `KvGet` is not filtered
    tokens = [
        await agent.token(key=":read", node=":read", service=":read"),
        await agent.token(key=":read none:deny", node=":read none:deny", service="web:read"),
        await agent.token(key="a:read", node="n1:read", service=":read"),
        await agent.token(key="b:read", node="n2:read", service=":read"),
        await agent.token(event=":read"),
        "",
    ]
    async with views_of(agent) as views:
        opened = [await views.open(query, token) for query in queries for token in tokens]
        await until(lambda: all(view.is_confirmed for view in opened))
        for node in ("n1", "n2"):
            await agent.register(node, "web", NodeMeta={"rack": "1"})
        await agent.ok("PUT kv/bb", body=1)

        async def are_equal() -> bool:
            for view in opened:
                seen = view.result
                read = await views.read(view.query, view.token)
                if (seen.value, seen.filtered) != (read.value, read.filtered):
                    return False
            return True

        await until(are_equal)


async def test_tokens_with_the_same_rules_share_a_read(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    reads: list[Query] = []
    read_as = Reads.read_as

    def counted(self: Reads, query: Query, *permissions: Any) -> Any:
        reads.append(query)
        return read_as(self, query, *permissions)

    monkeypatch.setattr(Reads, "read_as", counted)
    first = await agent.issue(rules(key="a:read"))
    policies = (await agent.ok(f"GET acl/token/{first.accessor}"))["Policies"]
    second = await agent.ok("PUT acl/token", body={"Policies": policies})
    tokens = [first.secret, second["SecretID"], await agent.token(key="a:read b:read")]
    async with views_of(agent) as views:
        opened = [await followed(views, KEYS, token) for token in tokens]
        reads.clear()
        await agent.ok("PUT kv/aa", body=1)
        await until(lambda: all(b"aa" in keys_of(view) for view in opened))
        assert [len(keys_of(view)) for view in opened] == [2, 2, 3]
        assert len(reads) == 2


async def test_the_steps_to_a_shared_result_have_no_hidden_rows(agent: Guarded) -> None:
    wide = await agent.token(key="a:read x:read")
    narrow = await agent.token(key="a:read")
    await agent.ok("PUT kv/a", body="so large that steps are remembered" * 100)
    async with views_of(agent) as views, agent.rpc() as slow:
        view = await followed(views, KEYS, wide)
        of_narrow = await followed(views, KEYS, narrow)
        assert view.digest == of_narrow.digest
        follow = of_narrow.as_follow()
        await agent.ok("PUT kv/x", body="hidden")
        await until(lambda: b"x" in keys_of(view))
        await agent.ok("DELETE kv/x")
        await agent.ok("PUT kv/aa", body=1)
        await until(lambda: b"aa" in keys_of(view) and view.digest == of_narrow.digest)
        await slow.call(FOLLOW, encode(FollowCall(True, [], [follow])))
        assert b"hidden" not in encode(await next_updates(slow))


async def test_a_view_ends_when_its_token_expires(agent: Guarded) -> None:
    issued = await agent.issue(rules(key="a:read"), ExpirationTTL="1h")
    async with views_of(agent) as views:
        view = await followed(views, KEY, issued.secret)
        assert view.terms.expires_ms > time.time() * 1000
        view.terms = TokenTerms(expires_ms=1)
        assert views.find(KEY, issued.secret) is None
        assert view.is_dropped


@pytest.mark.parametrize(("policy", "is_served"), [("deny", False), ("extend-cache", True)])
async def test_the_down_policy_limits_views_in_an_outage(
    monkeypatch: pytest.MonkeyPatch, policy: str, is_served: bool
) -> None:
    monkeypatch.setattr("registry.agent.views.view.AGE_S_MIN", 0)
    acl = Acl(enabled=True, down_policy=policy, token_ttl_ns=0)
    async with cluster_of(1) as cluster, views_at(cluster.addresses, acl) as views:
        member = await cluster.leader()
        view = await followed(views, KEY)
        await until(lambda: view.use(view.result))
        await cluster.kill(member)
        await until(lambda: not view.is_confirmed)
        assert view.use(view.result) == is_served


async def test_a_view_does_not_move_to_a_server_that_is_too_old_for_its_query(
    member: LocalServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with views_at([member.address]) as views:
        new = await followed(views, KEYS)
        known = await followed(views, KEY)
        monkeypatch.setattr(KvList, "level", 99)
        (await views._servers.connect(member.address)).close()
        await until(lambda: new.is_dropped and known.is_confirmed)
        with pytest.raises(ServerTooOld, match="too old for KvList"):
            await views.open(KEYS, "")


async def test_a_subscription_outlasts_the_refusals_of_an_overloaded_server(
    member: LocalServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.agent.views.subscription._REFUSED_PAUSE_S", 0)
    call = Connection.call
    is_refused = cycle([True, False])

    async def overloaded(connection: Connection, method: str, body: bytes, **more: Any) -> bytes:
        if method == FOLLOW and next(is_refused):
            raise WaitedTooLong
        return await call(connection, method, body, **more)

    monkeypatch.setattr(Connection, "call", overloaded)
    monkeypatch.setattr(RemoteViews, "_note_failure", failure := Mock())
    async with views_at([member.address]) as views:
        await followed(views, KEY)
        failure.assert_not_called()
