"""What happens to a request that has to wait for its task."""

import asyncio
import math
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any
from unittest.mock import Mock

import pytest

from registry.errors import WaitedTooLong
from registry.http.connections import protocol
from registry.http.connections.admission import HIGH_PRIORITY_PATHS, flow_of, priority_of
from registry.http.server import HttpServer
from registry.runtime import listener
from registry.runtime.fairness.fair_queue import FairQueue, totals
from registry.runtime.fairness.flow_keys import caller_at
from registry.runtime.fairness.priority import Priority
from registry.runtime.pacing import admission
from registry.runtime.pacing.admission import running_lanes
from registry.runtime.write_outcome import has_written
from support.http_api.wire import connect
from support.timing.waiting import until

PUT = b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n1"
GET = b"GET /v1/kv/a?index=1&wait=1ms HTTP/1.1\r\nHost: x\r\n\r\n"  # in another lane
STATUS = b"GET /v1/status/leader HTTP/1.1\r\nHost: x\r\n\r\n"

Arrive = Callable[..., list[socket.socket]]


@pytest.fixture
async def queue(server: HttpServer, monkeypatch: pytest.MonkeyPatch) -> FairQueue:
    """Usual requests wait here until the test decides."""
    lane = running_lanes()[Priority.NORMAL]
    monkeypatch.setattr(lane, "_window", 0)
    monkeypatch.setattr(lane, "_activate", lambda: None)
    return lane._queue


async def test_a_refused_write_is_not_run_and_its_connection_stays(
    server: HttpServer, queue: FairQueue
) -> None:
    async with connect(server.port) as wire:
        await wire.send(PUT + GET)
        await until(lambda: bool(queue.tickets), seconds=30)
        queue.oldest.refuse()
        refusal = await wire.response()
        assert (refusal.status, refusal.header("Retry-After")) == (429, "1")
        assert (await wire.response()).status == 404


@pytest.mark.parametrize("is_from_later_queue", [False, True])
async def test_a_flow_backs_off_after_a_refusal(
    server: HttpServer, queue: FairQueue, monkeypatch: pytest.MonkeyPatch, is_from_later_queue: bool
) -> None:
    monkeypatch.setattr(admission, "BACK_OFF_S", math.inf)
    monkeypatch.setattr("registry.http.dispatch.pipeline.resolve", Mock(side_effect=WaitedTooLong))
    async with connect(server.port) as first, connect(server.port) as second:
        await first.send(PUT)
        await until(lambda: len(queue.tickets) == 1, seconds=30)
        await second.send(PUT)
        await until(lambda: len(queue.tickets) == 2, seconds=30)
        (queue.start_next if is_from_later_queue else queue.oldest.refuse)()
        assert (await first.response()).status == 429
        assert (await asyncio.wait_for(first.request(PUT), 30)).status == 429
        await first.send(PUT.replace(b"/a", b"/a?token=other"))
        await until(lambda: len(queue.tickets) == 2, seconds=30)
        queue.start_next()
        queue.start_next()
    await until(lambda: not running_lanes()[Priority.NORMAL]._open, seconds=30)


@pytest.fixture
def arrive(server: HttpServer) -> Iterator[Arrive]:
    """Sends each request on a new connection, before the server accepts any."""

    def send(request: bytes) -> socket.socket:
        client = stack.enter_context(socket.create_connection(("127.0.0.1", server.port)))
        client.sendall(request)
        client.setblocking(False)
        return client

    with ExitStack() as stack:
        yield lambda *requests: [send(each) for each in requests]


async def received(client: socket.socket) -> bytes:
    return await asyncio.wait_for(asyncio.get_running_loop().sock_recv(client, 4096), 30)


@pytest.fixture
async def backing_off(queue: FairQueue, monkeypatch: pytest.MonkeyPatch) -> None:
    """The flow of `PUT` is at its limit."""
    monkeypatch.setattr(admission, "BACK_OFF_S", math.inf)
    lane = running_lanes()[Priority.NORMAL]
    flow = flow_of(caller_at("127.0.0.1"), "PUT", "/v1/kv/", b"", {})
    for _ in range(2):
        lane.enter(flow, pytest.fail, pytest.fail)
        queue.oldest.withdraw()
    lane.leave(flow, was_refused=True)


@pytest.mark.usefixtures("backing_off")
@pytest.mark.parametrize(
    ("sent", "connections", "refusal"),
    [
        pytest.param(PUT, 0, b"overloaded", id="the flow that backs off"),
        pytest.param(GET, 2048, b"2049 are open", id="too many connections"),
        pytest.param(GET, 2047, b"", id="another endpoint"),
        pytest.param(PUT.replace(b"Host", b"X-Consul-Token"), 0, b"", id="another token"),
        pytest.param(PUT[:-1], 0, b"", id="not complete"),
        pytest.param(PUT + GET, 0, b"", id="pipelined"),
    ],
)
async def test_the_excess_on_new_connections_is_refused_without_a_transport(
    queue: FairQueue,
    server: HttpServer,
    arrive: Arrive,
    sent: bytes,
    connections: int,
    refusal: bytes,
) -> None:
    server.limit.counts["127.0.0.1"] = connections
    (client,) = arrive(sent)
    if refusal:
        assert refusal in await received(client)
        assert not server.state.connections
    else:
        await until(lambda: bool(queue.tickets or server.state.connections), seconds=30)


async def test_a_probe_overtakes_new_connections_that_wait_in_their_sockets(
    server: HttpServer, queue: FairQueue, arrive: Arrive
) -> None:
    attached = listener.ACCEPTED_AT_ONCE
    destroy = PUT.replace(b"kv", b"session/destroy")
    renew = destroy.replace(b"destroy", b"renew")
    *_, served, refused, stopped, probe = arrive(*[PUT] * (attached + 2), destroy, renew)
    assert b" 429 " not in await received(probe)
    assert len(server.state.connections) == attached + 1
    of_served, of_refused, *_ = queue.tickets
    of_refused.refuse()
    assert b"overloaded" in await received(refused)
    of_served.start()
    await until(lambda: len(queue.tickets) == attached + 2, seconds=30)
    await server.drain()
    assert b" 200 " in await received(served)
    await server.stop()
    assert b" 429 " in await received(stopped)
    assert not running_lanes()[Priority.NORMAL]._open


@pytest.mark.usefixtures("backing_off")
@pytest.mark.parametrize("is_half_close", [False, True])
async def test_a_write_is_dropped_if_its_client_leaves_while_it_has_no_transport(
    server: HttpServer, queue: FairQueue, arrive: Arrive, is_half_close: bool
) -> None:
    (client,) = arrive(PUT.replace(b"/a", b"/a?token=other"))
    if is_half_close:
        client.shutdown(socket.SHUT_WR)
    await until(lambda: bool(queue.tickets), seconds=30)
    assert not server.state.connections
    client.shutdown(socket.SHUT_WR)
    running_lanes()[Priority.NORMAL]._window = 1
    queue.start_next()
    assert (b" 200 " if is_half_close else b" 429 ") in await received(client)


async def test_a_flood_from_its_address_does_not_displace_a_probe(
    server: HttpServer, queue: FairQueue, arrive: Arrive
) -> None:
    server.limit.maximum = 1
    probe, *_ = arrive(STATUS, *[PUT] * 2 * server.limit.opening_max())
    assert b" 200 " in await received(probe)


async def test_a_probe_waits_behind_no_burst_and_may_exceed_the_limit(server: HttpServer) -> None:
    server.limit.counts["127.0.0.1"] = server.limit.maximum
    server._bursts._count = 1000  # so no iteration ends
    server._bursts.waiting.extend([lambda: None] * 1000)
    async with connect(server.port) as wire:
        assert (await wire.request(STATUS + PUT)).status == 200
        assert await wire.ended()


async def test_a_body_of_unknown_size_is_not_vital(server: HttpServer, queue: FairQueue) -> None:
    head = b"PUT /v1/agent/check/update/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
    async with connect(server.port) as wire:
        await wire.send(head)
        await until(lambda: bool(queue.tickets), seconds=30)


async def test_the_write_of_a_client_that_gives_up_is_dropped(
    server: HttpServer, queue: FairQueue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.http.connections.admission.HALF_CLOSE_S", 0)
    async with connect(server.port) as wire:
        await wire.send(PUT)
        wire.writer.write_eof()
        refusal = await wire.response()
        assert (refusal.status, refusal.header("Connection")) == (429, "close")
    assert not queue.tickets


async def test_a_client_that_half_closes_gets_its_answer(
    server: HttpServer, queue: FairQueue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.http.connections.admission.HALF_CLOSE_S", math.inf)
    monkeypatch.setattr(protocol, "HALF_CLOSED_S_MAX", math.inf)
    connections: Any = server.state.connections
    async with connect(server.port) as wire:
        await wire.send(PUT)
        wire.writer.write_eof()
        await until(lambda: any(each.deadline_s == math.inf for each in connections), seconds=30)
        queue.start_next()
        assert (await wire.response()).status == 200
        assert await wire.ended()


async def test_a_server_that_stops_answers_what_waits(server: HttpServer, queue: FairQueue) -> None:
    async with connect(server.port) as wire:
        await wire.send(PUT)
        await until(lambda: bool(queue.tickets), seconds=30)
        await server.drain()
        assert (await wire.response()).status == 200


@pytest.mark.parametrize(("is_second_write", "status"), [(False, 429), (True, 500)])
async def test_429_is_only_for_a_request_without_effect(
    server: HttpServer, monkeypatch: pytest.MonkeyPatch, is_second_write: bool, status: int
) -> None:
    def refuse(*_: object) -> None:
        has_written.set(is_second_write)
        raise WaitedTooLong

    monkeypatch.setattr("registry.http.dispatch.pipeline.resolve", refuse)
    async with connect(server.port) as wire:
        assert (await wire.request(PUT)).status == status


def test_costly_requests_cannot_choose_a_better_lane() -> None:
    assert priority_of("PUT", HIGH_PRIORITY_PATHS[-1], b"", 4000) is Priority.HIGH
    assert priority_of("PUT", HIGH_PRIORITY_PATHS[-1], b"", 40000) is Priority.NORMAL
    assert priority_of("PUT", "/v1/txn", b"index=1", 0) is Priority.NORMAL


async def test_a_consistent_read_takes_another_turn_after_its_quorum_round(
    server: HttpServer, queue: FairQueue
) -> None:
    async with connect(server.port) as wire:
        await wire.send(GET.replace(b"index=1&wait=1ms", b"consistent"))
        for _ in range(2):
            await until(lambda: bool(queue.tickets), seconds=30)
            queue.start_next()
        assert (await wire.response()).status == 404


@pytest.mark.usefixtures("backing_off")
async def test_a_request_is_refused_before_its_long_body_has_arrived(server: HttpServer) -> None:
    refused = totals["refused"]
    async with connect(server.port) as wire:
        refusal = await wire.request(PUT.replace(b"Length: 1", b"Length: 600001"))
        assert (refusal.status, refusal.header("Connection")) == (429, "close")
    assert totals["refused"] == refused + 1


@pytest.mark.usefixtures("backing_off")
async def test_each_of_many_pipelined_requests_is_refused(server: HttpServer) -> None:
    async with connect(server.port) as wire:
        await wire.send(PUT * 1000 + GET)
        assert [(await wire.response()).status for _ in range(1001)] == [*[429] * 1000, 404]
