"""The response cache and shared reads give each client the bytes that its own read would give."""

import asyncio
import gc
import json
import logging
import random
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from starlette.middleware.base import BaseHTTPMiddleware

from registry.config.values import AgentConfig, Performance
from registry.errors import OutcomeUnknown
from registry.http.cache.table import ResponseTable
from registry.http.dispatch.pipeline import RequestPipeline
from registry.http.server import HttpServer
from registry.runtime.single_flight import WOKEN_AT_ONCE, SingleFlight
from registry.server.acl.authorizer import ResolvedToken
from registry.server.reads.cache_validator import PREFIX_BYTES_MAX
from registry.server.server import Server
from registry.state.base import ReadOptions
from registry.state.catalog.commands import Register
from registry.state.kv import KvDelete, KvGet, KvPurge, KvSet
from registry.state.kv_expiry import TOMBSTONE_TTL_MS
from registry.state.machine import encode_command
from registry.testing.api_server import make_facade, serving
from registry.testing.in_process import agent_in_process
from support.access.guarded import ROOT, Guarded, guarded_agent, rules
from support.agents.servers import LocalCluster, cluster_of
from support.agents.state import START_MS
from support.http_api.wire import Wire, WireResponse, connect
from support.inputs.random_commands import RandomCommands
from support.runs.seeds import seed_from
from support.timing.waiting import until

pytestmark = pytest.mark.cluster(servers=1)

SEED = seed_from("REGISTRY_CACHE_SEED")

TARGETS = """
    kv/a/b kv/a/b?raw kv/a/bc kv/b?stale kv/b?pretty kv/a?pretty
    kv/a kv/a?raw kv/a?stale kv/a?consistent kv/a/?recurse kv/?recurse&pretty kv/a?keys
    kv/?keys&separator=/ kv/none?recurse catalog/nodes catalog/nodes?near=n1 catalog/services
    catalog/services?node-meta=rack:1 catalog/service/web catalog/service/WEB?tag=v1
    catalog/connect/web health/service/web health/service/web?passing health/service/web?near=n1
    health/service/web?filter=Service.Port==80 health/service/none health/connect/web
    catalog/node/n1 catalog/node-services/n2 catalog/node/none
    health/node/n1 health/checks/web health/state/any health/state/critical?node-meta=rack:1
"""


def get(target: str, header: str = "Accept: */*") -> bytes:
    return f"GET /v1/{target} HTTP/1.1\r\nHost: x\r\n{header}\r\n\r\n".encode()


def undated(response: WireResponse) -> object:
    return response.status, [each for each in response.headers if each[0] != "Date"], response.body


def table_of(api: HttpServer) -> ResponseTable:
    return api.request_pipeline._response_cache._table


@asynccontextmanager
async def api_of(server: Server, cache_mb: int = 1) -> AsyncIterator[tuple[HttpServer, Wire]]:
    config = AgentConfig(node_name="node1", performance=Performance(response_cache_mb=cache_mb))
    facade = make_facade(backend=server, config=config, cache_validator=server.cache_validator)
    async with serving(facade) as api, connect(api.port) as wire:
        await wire.request(get("status/leader"))  # from now on, the host is known
        yield api, wire


@pytest.fixture
async def single(cluster: LocalCluster) -> Server:
    server = (await cluster.leader()).server
    await server.write(KvSet(key=b"a", value=b"1"))
    return server


def counted_reads() -> Any:
    return patch.object(KvGet, "run", autospec=True, side_effect=KvGet.run)


async def warm(wire: Wire, packet: bytes) -> WireResponse:
    """Send a request often enough for its response to be cached."""
    await wire.request(packet)
    return await wire.request(packet)


def counted_long_paths() -> Any:
    respond = RequestPipeline.respond
    return patch.object(RequestPipeline, "respond", autospec=True, side_effect=respond)


@pytest.mark.parametrize("number", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in (1, 2))])
async def test_cached_responses_equal_plain_ones_while_data_changes(
    single: Server, number: int
) -> None:
    rng = random.Random(f"{SEED} {number}")
    commands = RandomCommands(rng, START_MS)
    async with api_of(single) as (api, cached), api_of(single, 0) as (_, plain):
        for _ in range(150):
            command = commands.draw(single.machine.index + 1)
            await single.driver.propose(encode_command(command))
            for target in rng.sample(TARGETS.split(), 12):
                packet = get(target, rng.choice(("A: b", "A: c", "Accept-Encoding: gzip")))
                index = single.machine.index
                found = await cached.request(packet)
                expected = await plain.request(packet)
                if single.machine.index == index:  # the leader has tasks of its own
                    assert undated(found) == undated(expected), (f"{SEED=}", target, command)
        assert table_of(api).hits > 100


@pytest.mark.parametrize(("cache_mb", "reads"), [(0, 4), (1, 2)])
async def test_a_repeated_request_runs_no_query(single: Server, cache_mb: int, reads: int) -> None:
    async with api_of(single, cache_mb) as (api, wire):
        with counted_reads() as run:
            for header in ("A: b", "A: b", "A: b", "A: c"):
                response = await wire.request(get("kv/a?raw", header))
                await single.write(KvSet(key=b"other", value=header.encode()))
        assert (response.body, run.call_count) == (b"1", reads)
        assert (datetime.now(UTC) - parsedate_to_datetime(response.header("Date"))).seconds < 60
        assert api.agent.metrics.cumulative()[2]["consul.http.GET.v1.kv._", ()].count == 4


async def test_a_response_is_stored_at_its_second_use(single: Server) -> None:
    async with api_of(single) as (api, wire):
        for stored in (0, 1):
            await wire.request(get("kv/a"))
            assert len(table_of(api).by_key) == stored


def test_the_memory_of_first_uses_is_bounded() -> None:
    table = ResponseTable(100_000)
    assert all(table.is_first_use((b"%d" % number, b"", "", False)) for number in range(1000))
    assert len(table._seen) <= 100


async def test_a_stock_middleware_sees_every_response(single: Server) -> None:
    async def stamp(request: Any, call_next: Any) -> Any:
        response = await call_next(request)
        response.headers["Vary"] = "Seen"  # replaces our header
        return response

    facade = make_facade(backend=single, cache_validator=single.cache_validator)
    async with serving(facade) as api, connect(api.port) as wire:
        api.application.middleware_stack = BaseHTTPMiddleware(
            api.application.middleware_stack, stamp
        )
        responses = [await wire.request(put("a", b"2")), await warm(wire, get("kv/a?raw"))]
        with counted_long_paths() as respond:
            responses.append(await wire.request(get("kv/a?raw")))
        assert (respond.call_count, responses[-1].body) == (0, b"2")
        responses += [await wire.request(get(path)) for path in ("none", "snapshot")]
        assert responses[-1].header("Transfer-Encoding") == "chunked"
        assert [each.header("Vary") for each in responses] == ["Seen"] * 5


async def test_headers_that_do_not_matter_keep_the_short_path(single: Server) -> None:
    headers = ("gzip", "br, gzip", "gzip;q=0.5\r\nTraceparent: 1", "gzip\r\nConnection: close")
    async with api_of(single) as (_, wire):
        expected = await warm(wire, get("kv/a", "Accept-Encoding: gzip"))
        with counted_long_paths() as respond:
            for header in headers:
                found = await wire.request(get("kv/a", f"Accept-Encoding: {header}"))
                assert found.body == expected.body
        assert (respond.call_count, found.header("Connection")) == (0, "close")


@pytest.mark.parametrize(
    ("packet", "status"),
    [
        (get("kv/a", "X-Consul-Namespace: other"), 400),
        (get("kv/a", "X-Consul-Partition: other"), 400),
        (get("kv/a", "Cache-Control: max-age=x"), 400),
        (get("kv/a", "Accept-Language: en").replace(b"Host: x", b"Host: evil.example"), 403),
        (get("kv/a?wait=x"), 400),
        (get("kv/a").replace(b"GET", b"PATCH"), 405),
    ],
)
async def test_a_cached_response_skips_no_rule(single: Server, packet: bytes, status: int) -> None:
    async with api_of(single) as (_, wire):
        await warm(wire, get("kv/a"))
        assert (await wire.request(packet)).status == status


@pytest.mark.parametrize("name", ["index", "%69ndex"])
async def test_a_blocking_read_never_takes_the_short_path(single: Server, name: str) -> None:
    async with api_of(single) as (api, wire), AsyncExitStack() as stack:
        await warm(wire, get("kv/a"))
        for count in (1, 2, 3):
            watcher = await stack.enter_async_context(connect(api.port))
            await watcher.send(get(f"kv/a?{name}=999999"))
            await until(lambda count=count: single.reads.blocking == count)


async def test_a_cached_response_waits_for_room_in_the_send_buffer(single: Server) -> None:
    async with api_of(single) as (api, wire):
        await warm(wire, get("kv/a?raw"))
        (connection,) = api.state.connections
        connection.pause_writing()
        with patch.object(connection.flow, "write") as write:
            connection.data_received(get("kv/a?raw"))
            await until(lambda: table_of(api).hits == 1)
        connection.resume_writing()
        assert ((await wire.response()).body, write.call_count) == (b"1", 0)
        assert table_of(api).hits == 1


async def test_the_short_path_finds_the_token_wherever_it_is_sent() -> None:
    async with guarded_agent() as api:
        await api.ok("PUT kv/a", body=1)
        secret = await api.token(key=":read")
        async with connect((await api.send("GET status/leader", "")).url.port) as wire:
            header = f"X-Consul-Token: {secret}"
            await warm(wire, get("kv/a", header))
            with counted_long_paths() as respond:
                found = await wire.request(get("kv/a", f"Authorization: Bearer {secret}"))
            assert (found.status, respond.call_count) == (200, 0)
            for packet in get("kv/a"), get("kv/a?token=other", header):
                assert (await wire.request(packet)).status == 403


async def test_a_removed_tombstone_lowers_the_index_of_a_cached_list(single: Server) -> None:
    await single.write(KvSet(key=b"ab"))
    await single.write(KvDelete(key=b"ab"))
    async with api_of(single) as (_, wire):
        before = (await warm(wire, get("kv/a?keys"))).header("X-Consul-Index")
        later_ms = int(datetime.now(UTC).timestamp() * 1000) + 2 * TOMBSTONE_TTL_MS
        await single.driver.propose(encode_command(KvPurge(now_ms=later_ms)))
        assert int((await wire.request(get("kv/a?keys"))).header("X-Consul-Index")) < int(before)


async def test_a_write_during_the_encoding_drops_the_response(single: Server) -> None:
    async def write(*_: object) -> None:
        await single.write(KvSet(key=b"a", value=b"2"))

    async with api_of(single) as (_, wire):
        await wire.request(get("kv/a?raw"))
        with patch("registry.http.dispatch.pipeline.format_body", write):
            assert (await wire.request(get("kv/a?raw"))).body == b"1"
        assert (await wire.request(get("kv/a?raw"))).body == b"2"


async def test_a_known_packet_inside_another_request_is_data(single: Server) -> None:
    packet = get("kv/a?raw")
    async with api_of(single) as (api, wire):
        await warm(wire, packet)
        # This answer comes before the body, so no request is in progress when the body arrives.
        early = get("status/leader", f"Content-Length: {len(packet)}")
        await wire.request(early)
        (connection,) = api.state.connections
        connection.data_received(packet)
        assert (await wire.request(get("kv/none"))).status == 404


async def test_pipelined_requests_keep_their_number_and_order(single: Server) -> None:
    packet = get("kv/a?raw")
    async with api_of(single) as (api, wire):
        for _ in range(2):
            assert (await wire.request(packet + get("kv/none"))).status == 200
            assert (await wire.response()).status == 404
        await wire.request(packet)
        (connection,) = api.state.connections
        connection.data_received(get("kv/none"))
        connection.data_received(packet)
        assert [(await wire.response()).status for _ in range(2)] == [404, 200]


def put(key: str, value: bytes, header: str = "A: b") -> bytes:
    head = f"PUT /v1/kv/{key} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(value)}"
    return f"{head}\r\n{header}\r\n\r\n".encode() + value


async def test_a_read_stays_behind_a_write_however_the_packets_are_split(single: Server) -> None:
    async with api_of(single) as (api, wire):
        for _ in range(2):
            await wire.request(put("a", b"1"))
        (connection,) = api.state.connections
        read = get("kv/a?raw")
        for value, packets in {
            b"2": (put("a", b"2"), read),
            b"3": (put("a", b"3") + read,),
            b"45": (put("a", b"45")[:-1], b"5", read),
        }.items():
            for packet in packets:
                connection.data_received(packet)
            assert [(await wire.response()).body for _ in range(2)] == [b"true", value]
        with patch.object(single.driver, "submit", side_effect=OutcomeUnknown("lost")) as submit:
            assert ((await wire.request(put("a", b"6"))).status, submit.call_count) == (500, 1)


async def test_a_repeated_write_needs_its_permission_and_obeys_the_limit() -> None:
    async with guarded_agent(limits={"kv_max_value_size": 4}) as api:
        writer = await api.issue(rules(key="app/:write"))
        async with connect((await api.send("GET status/leader", "")).url.port) as wire:

            async def status(key: str, value: bytes = b"1") -> int:
                packet = put(key, value, f"X-Consul-Token: {writer.secret}")
                return (await wire.request(packet)).status

            assert [await status(key) for key in ("app/a", "app/b", "c")] == [200, 200, 403]
            assert await status("app/a", b"12345") == 413
            await api.ok(f"DELETE acl/policy/{writer.policy}")
            assert await status("app/a") == 403


async def test_a_cached_key_does_not_open_other_keys() -> None:
    keys = ("app/a", "app/a", "app/a", "app/b", "other")

    async def statuses(api: Guarded) -> list[int]:
        token = await api.token(key="app/:read")
        return [(await api.send(f"GET kv/{key}", token)).status_code for key in keys]

    async with guarded_agent() as api:
        await api.ok("PUT txn", body=[{"KV": {"Verb": "set", "Key": key}} for key in keys])
        saved = (await api.send("GET snapshot")).content
        assert await statuses(api) == [200, 200, 200, 200, 403]
    async with guarded_agent(http_config={"block_endpoints": ["/v1/kv/app/b"]}) as api:
        # A blocked key cannot be written either.
        restored = await api.agent.http.put("/v1/snapshot", content=saved, params={"token": ROOT})
        assert restored.status_code == 200
        assert await statuses(api) == [200, 200, 200, 403, 403]


async def test_a_request_stays_behind_one_that_waits_for_its_round(single: Server) -> None:
    packets = get("kv/a?consistent"), get("kv/none")
    async with api_of(single) as (api, wire):
        assert [(await wire.request(each)).status for each in packets * 2] == [200, 404] * 2
        (connection,) = api.state.connections
        for packet in packets:
            connection.data_received(packet)
        assert [(await wire.response()).status for _ in packets] == [200, 404]
        assert (await wire.request(packets[1])).status == 404


async def test_packets_keep_their_order_in_a_burst(single: Server) -> None:
    packets = get("kv/a"), get("kv/none"), get("kv/a?consistent")
    async with api_of(single) as (api, wire):
        (connection,) = api.state.connections
        for count in (3, 2, 1, 3):
            for _ in range(1000):
                api._bursts.run(lambda: None)
            for packet in packets[:count]:
                connection.data_received(packet)
            assert [(await wire.response()).status for _ in range(count)] == [200, 404, 200][:count]


async def test_the_table_is_bounded(single: Server) -> None:
    await single.write(KvSet(key=b"a", value=bytes(100_000)))
    async with api_of(single) as (api, wire):
        table = table_of(api)
        for number in range(30):
            await warm(wire, get(f"kv/a?raw&{number}"))
        assert len(table.by_key) == 10
        await single.write(KvDelete(key=b"a"))
        assert (table.size_bytes, table.by_key, table.by_topic.items) == (0, {}, {})


async def test_prefixes_of_many_lengths_add_little_work_to_a_write(single: Server) -> None:
    key = "k" * 2 * PREFIX_BYTES_MAX
    await single.write(KvSet(key=key.encode()))
    async with api_of(single) as (api, wire):
        for length in range(PREFIX_BYTES_MAX, len(key) + 1):
            await warm(wire, get(f"kv/{key[:length]}?keys"))
        assert len(table_of(api).by_topic._prefix_lengths) == 1
        await single.write(KvDelete(key=key.encode()))
        assert (await wire.request(get(f"kv/{key}?keys"))).status == 404


async def test_a_restore_drops_all_responses() -> None:
    async with agent_in_process() as agent:
        await agent.http.put("/v1/kv/a", content=b"1")
        archive = (await agent.http.get("/v1/snapshot")).content
        await agent.http.put("/v1/kv/a", content=b"2")
        assert [(await agent.http.get("/v1/kv/a?raw")).text for _ in range(2)] == ["2", "2"]
        await agent.http.put("/v1/snapshot", content=archive)
        assert (await agent.http.get("/v1/kv/a?raw")).text == "1"


async def test_the_audit_log_sees_each_request(tmp_path: Path) -> None:
    audit = {"enabled": True, "sink": {"main": {"path": str(tmp_path / "log")}}}
    async with agent_in_process(config={"audit": audit}) as agent:
        for method in ("PUT", "GET", "GET", "GET"):
            await agent.http.request(method, "/v1/kv/a")
    assert (tmp_path / "log").read_text().count("/v1/kv/a") == 2 * 4


@pytest.mark.parametrize(("stage", "lines"), [("*", 0), ("OperationStart", 5)])
async def test_only_a_read_that_the_audit_log_leaves_out_takes_the_shortcut(
    tmp_path: Path, stage: str, lines: int
) -> None:
    filters = {"quiet": {"endpoints": ["/v1/kv/quiet"], "stages": [stage]}}
    audit = {"enabled": True, "sink": {"main": {"path": str(tmp_path / "log")}}, "filter": filters}
    async with agent_in_process(config={"audit": audit}) as agent:
        for method in ("PUT", "GET", "GET", "GET"):
            await agent.http.request(method, "/v1/kv/quiet", content=b"1")
        spy = patch.object(
            RequestPipeline, "respond", autospec=True, side_effect=RequestPipeline.respond
        )
        with spy as respond:
            assert (await agent.http.get("/v1/kv/quiet")).json()[0]["Key"] == "quiet"
    assert respond.called == bool(lines)
    assert (tmp_path / "log").read_text().count("/v1/kv/quiet") == lines


async def test_a_reload_hides_no_cached_read_from_the_audit_log(tmp_path: Path) -> None:
    audit = {"enabled": True, "sink": {"main": {"path": str(tmp_path / "log")}}}
    async with agent_in_process(config={"audit": audit}) as agent:
        await agent.http.put("/v1/kv/a")
        agent.write_config("more.json", {"audit": {"filter": {"all": {"endpoints": ["*"]}}}})
        assert "audit" in (await agent.http.put("/v1/agent/reload")).text  # needs a restart
        for _ in range(4):
            await agent.http.get("/v1/kv/a")
    assert (tmp_path / "log").read_text().count("/v1/kv/a") == 2 * 5


async def test_the_debug_log_sees_each_request(single: Server, caplog: Any) -> None:
    async with api_of(single) as (_, wire):
        await warm(wire, get("kv/a"))
        with caplog.at_level(logging.DEBUG, "registry.http"):
            await wire.request(get("kv/a"))
    assert "url=/v1/kv/a" in caplog.text


async def test_a_leader_without_a_quorum_repeats_nothing() -> None:
    async with cluster_of(3) as cluster:
        leader = await cluster.leader()
        await leader.server.write(KvSet(key=b"a"))
        async with api_of(leader.server) as (_, wire):
            for target in ("kv/a", "kv/a?consistent"):
                assert (await warm(wire, get(target))).status == 200
            leader.server.reads._hold_timeout_s = 0.3
            leader.server.read_router.forwarding.hold_timeout_s = 0.3
            for other in [each for each in cluster.alive if each is not leader]:
                await cluster.kill(other)
            assert (await wire.request(get("kv/a?consistent"))).status == 500
            await until(lambda: not leader.server.driver.try_lease_read())
            assert (await wire.request(get("kv/a"))).status == 500


async def test_a_follower_updates_the_last_contact_and_forwards_default_reads() -> None:
    async with cluster_of(3) as cluster:
        leader = (await cluster.leader()).server
        follower = (await cluster.follower()).server
        async with api_of(follower) as (_, wire):
            for value in (b"1", b"2"):
                await leader.write(KvSet(key=b"a", value=value))
                assert (await warm(wire, get("kv/a?raw"))).body == value
            await until(lambda: follower.machine.index >= leader.machine.index)
            for contact_ms, shown in ((1, "1"), (7, "7"), (812, "812"), (3, "3"), (5000, "0")):
                with patch.object(follower.driver, "last_contact_ms", return_value=contact_ms):
                    response = await wire.request(get("kv/a?max_stale=1s"))
                assert response.header("X-Consul-LastContact") == shown


async def test_watchers_share_a_read_and_keep_their_own_deadlines(single: Server) -> None:
    async with api_of(single) as (api, wire), AsyncExitStack() as stack:
        index = (await wire.request(get("kv/a?raw"))).header("X-Consul-Index")
        wires = [
            await stack.enter_async_context(connect(api.port)) for _ in range(WOKEN_AT_ONCE + 9)
        ]
        for each in wires:
            await each.send(get(f"kv/a?raw&index={index}"))
        await until(lambda: single.reads.blocking == len(wires))
        assert (await wire.request(get(f"kv/a?raw&index={index}&wait=1ms"))).body == b"1"
        for _ in range(3):
            wires.pop(0).writer.close()
        await until(lambda: single.reads.blocking == len(wires))
        with counted_reads() as run:
            await single.write(KvSet(key=b"a", value=b"2"))
            assert {(await each.response()).body for each in wires} == {b"2"}
        assert run.call_count <= 2
        for each in wires:
            await each.send(get(f"kv/a?index={single.machine.index}"))
        await until(lambda: single.reads.blocking == len(wires))
        await stack.aclose()
        await until(
            lambda: not (single.reads.blocking or single.machine.topics.count(("kv", b"a")))
        )


async def test_the_first_read_of_a_watcher_counts_as_waiting(single: Server) -> None:
    packet = get(f"kv/a?raw&index={single.machine.index}&wait=1m")
    async with api_of(single) as (api, first), connect(api.port) as second:
        await first.send(packet)
        await until(lambda: single.reads.blocking == 1)
        with (
            patch("registry.http.cache.coalesced_read.time") as clock,
            patch.object(SingleFlight, "join", side_effect=TimeoutError) as wait,
        ):
            clock.monotonic.side_effect = [0, 50]
            assert (await second.request(packet)).body == b"1"
        assert 10 <= wait.call_args.args[2] < 14


@pytest.mark.parametrize("is_locked", [False, True])
async def test_late_watchers_share_the_current_response(single: Server, is_locked: bool) -> None:
    late = get(f"kv/a?index={single.machine.index}")
    await single.write(Register(node="n", address="10.0.0.1"))
    async with api_of(single) as (_, wire), api_of(single, 0) as (_, plain):
        create = put("", b'{"Node": "n", "Checks": []}').replace(b"kv/", b"session/create")
        session = json.loads((await plain.request(create)).body)["ID"]
        target = f"a?acquire={session}" if is_locked else "a"
        for value, reads in ((b"2", 2), (b"3", 1)):
            assert (await plain.request(put(target, value))).body.strip() == b"true"
            expected = undated(await plain.request(late))
            with counted_reads() as run:
                assert [undated(await wire.request(late)) for _ in range(4)] == [expected] * 4
            assert run.call_count == reads
        await wire.send(get(f"kv/a?index={single.machine.index}"))
        await until(lambda: single.reads.blocking == 1)


async def test_a_single_watcher_stores_no_response(single: Server) -> None:
    async with api_of(single) as (api, wire):
        for value in (b"2", b"3"):
            packet = get(f"kv/a?raw&index={single.machine.index}&wait=1ms")
            await warm(wire, packet)  # times out
            await single.write(KvSet(key=b"a", value=value))
            assert (await wire.request(packet)).body == value
            assert not table_of(api).by_key


async def test_a_late_watcher_needs_its_own_permission() -> None:
    async with guarded_agent() as api:

        async def statuses(token: str) -> set[int]:
            return {(await api.send("GET kv/a?index=1", token)).status_code for _ in range(3)}

        await api.ok("PUT kv/a", body=1)
        reader = await api.issue(rules(key=":read"))
        assert (await statuses(reader.secret), await statuses("")) == ({200}, {403})
        await api.ok(f"DELETE acl/policy/{reader.policy}")
        assert await statuses(reader.secret) == {403}


async def test_watchers_of_other_agents_share_a_query(single: Server) -> None:
    options = ReadOptions(min_index=single.machine.index, wait_ms=60_000, takes_pages=True)
    reads = asyncio.gather(*(single.read(KvGet(key=b"a"), options) for _ in range(60)))
    await until(lambda: single.reads.blocking == 60)
    with counted_reads() as run:
        await single.write(KvSet(key=b"a", value=b"2"))
        assert {each.value.value for each in await reads} == {b"2"}
    assert run.call_count == 1


async def test_a_cached_response_follows_the_permissions_of_its_token() -> None:
    async with guarded_agent() as api:

        async def statuses(token: str) -> set[int]:
            return {(await api.send("GET kv/a", token)).status_code for _ in range(3)}

        await api.ok("PUT kv/a", body=1)
        reader = await api.issue(rules(key=":read"), ExpirationTTL="1h")
        assert (await statuses(reader.secret), await statuses("")) == ({200}, {403})
        for default, expected in ((reader.secret, 200), ("", 403)):
            await api.ok("PUT agent/token/default", body={"Token": default})
            assert await statuses("") == {expected}
        assert await statuses(reader.secret) == {200}
        with patch("registry.server.acl.authorizer.time") as clock:
            clock.time.return_value = 1e12
            assert await statuses(reader.secret) == {403}
        assert await statuses(reader.secret) == {200}
        await api.ok(f"DELETE acl/policy/{reader.policy}")
        assert await statuses(reader.secret) == {403}


async def test_a_cached_response_does_not_keep_the_permissions_of_a_deleted_token() -> None:
    async with guarded_agent() as api:
        await api.ok("PUT kv/a", body=1)
        reader = await api.issue(rules(key=":read"))
        for _ in range(3):
            await api.ok("GET kv/a", reader.secret)
        await api.ok(f"DELETE acl/token/{reader.accessor}")
        assert await api.status("GET kv/b", reader.secret) == 403
        gc.collect()
        grants = [each.grant for each in gc.get_objects() if type(each) is ResolvedToken]
        assert reader.accessor not in {each.accessor for each in grants if each}
        assert await api.status("GET kv/a", reader.secret) == 403


async def test_watchers_end_with_the_permissions_of_their_own_token() -> None:
    async with guarded_agent() as api, asyncio.TaskGroup() as group:
        await api.ok("PUT kv/a", body=1)
        index = (await api.ok("GET kv/a"))[0]["ModifyIndex"]
        revoked, valid = [await api.issue(rules(key=":read")) for _ in range(2)]
        with patch.object(
            SingleFlight, "join", autospec=True, side_effect=SingleFlight.join
        ) as wait:
            watchers = [
                group.create_task(api.send(f"GET kv/a?index={index}&wait=9s", each.secret))
                for each in (revoked, valid) * 3
            ]
            await until(lambda: wait.call_count >= 4)  # the first of each token reads alone
        await api.ok(f"DELETE acl/policy/{revoked.policy}")
        await until(lambda: all(each.done() for each in watchers[::2]))
        await api.ok("PUT kv/a", body=2)
    assert [each.result().status_code for each in watchers] == [403, 200] * 3
    assert {each.result().json()[0]["Value"] for each in watchers[1::2]} == {"Mg=="}
