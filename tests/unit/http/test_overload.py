"""What happens to a request that has to wait for its task."""

from __future__ import annotations

import math
import socket
from typing import Any
from unittest.mock import AsyncMock

import pytest

from registry.errors import WaitedTooLong
from registry.http import protocol
from registry.http.screening import Screen
from registry.http.server import HttpServer
from registry.http.urgency import VITAL, flow_of, urgency_of
from registry.runtime.fair_queue import FairQueue
from registry.runtime.pacing import admission
from registry.runtime.pacing.admission import running_lanes
from registry.runtime.shares import Urgency, caller_at, has_written
from support.http_api.wire import connect
from support.timing.waiting import until

PUT = b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n1"
GET = b"GET /v1/kv/a?wait=1s HTTP/1.1\r\nHost: x\r\n\r\n"  # in another lane


@pytest.fixture
async def queue(server: HttpServer, monkeypatch: pytest.MonkeyPatch) -> FairQueue:
    """Usual requests wait here until the test decides."""
    lane = running_lanes()[Urgency.USUAL]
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
    monkeypatch.setattr(server.request_pipeline, "_handle", AsyncMock(side_effect=WaitedTooLong))
    async with connect(server.port) as first, connect(server.port) as second:
        await first.send(PUT)
        await until(lambda: len(queue.tickets) == 1, seconds=30)
        await second.send(PUT)
        await until(lambda: len(queue.tickets) == 2, seconds=30)
        (queue.start_next if is_from_later_queue else queue.oldest.refuse)()
        assert (await first.response()).status == 429
        assert (await first.request(PUT)).status == 429
        await first.send(PUT.replace(b"/a", b"/a?token=other"))
        await until(lambda: len(queue.tickets) == 2, seconds=30)
        queue.start_next()
        queue.start_next()
    await until(lambda: not running_lanes()[Urgency.USUAL]._open, seconds=30)


@pytest.mark.parametrize(
    ("sent", "connections", "refusal"),
    [
        pytest.param(PUT, 0, b"overloaded", id="the flow that backs off"),
        pytest.param(GET, 200, b"201 are open", id="too many connections"),
        pytest.param(GET, 199, b"", id="another endpoint"),
        pytest.param(PUT.replace(b"Host", b"X-Consul-Token"), 0, b"", id="another token"),
        pytest.param(PUT[:-1], 0, b"", id="not complete"),
        pytest.param(PUT + GET, 0, b"", id="pipelined"),
    ],
)
async def test_the_excess_on_new_connections_is_refused_without_a_transport(
    queue: FairQueue,
    server: HttpServer,
    monkeypatch: pytest.MonkeyPatch,
    sent: bytes,
    connections: int,
    refusal: bytes,
) -> None:
    monkeypatch.setattr(admission, "BACK_OFF_S", math.inf)
    lanes, caller = running_lanes(), caller_at("192.0.2.1")
    flow = flow_of(caller, "PUT", "/v1/kv/", b"", {})
    for _ in range(2):
        lanes[Urgency.USUAL].enter(flow, pytest.fail, pytest.fail)
        queue.oldest.withdraw()
    lanes[Urgency.USUAL].leave(flow, was_refused=True)
    server.limit.counts["192.0.2.1"] = connections
    screen = Screen(server.request_pipeline, server.limit, lanes, server._bursts)
    client, accepted = socket.socketpair()
    with client, accepted:
        client.send(sent)
        assert screen.refuses(accepted, caller, opening=1) == bool(refusal)
        assert refusal in client.recv(4096) if refusal else accepted.recv(4096) == sent


async def test_a_body_of_unknown_size_is_not_vital(server: HttpServer, queue: FairQueue) -> None:
    head = b"PUT /v1/agent/check/update/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
    async with connect(server.port) as wire:
        await wire.send(head)
        await until(lambda: bool(queue.tickets), seconds=30)


async def test_the_write_of_a_client_that_gives_up_is_dropped(
    server: HttpServer, queue: FairQueue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(protocol, "HALF_CLOSE_S", 0)
    async with connect(server.port) as wire:
        await wire.send(PUT)
        wire.writer.write_eof()
        refusal = await wire.response()
        assert (refusal.status, refusal.header("Connection")) == (429, "close")
    assert not queue.tickets


async def test_a_client_that_half_closes_gets_its_answer(
    server: HttpServer, queue: FairQueue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(protocol, "HALF_CLOSE_S", math.inf)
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
    async def refuse(*_: object) -> None:
        has_written.set(is_second_write)
        raise WaitedTooLong

    monkeypatch.setattr(server.request_pipeline, "_handle", refuse)
    async with connect(server.port) as wire:
        assert (await wire.request(PUT)).status == status


def test_costly_requests_cannot_choose_a_better_lane() -> None:
    assert urgency_of("PUT", VITAL[-1], b"", 4000) is Urgency.VITAL
    assert urgency_of("PUT", VITAL[-1], b"", 40000) is Urgency.USUAL
    assert urgency_of("PUT", "/v1/txn", b"index=1", 0) is Urgency.USUAL


async def test_a_consistent_read_takes_another_turn_after_its_quorum_round(
    server: HttpServer, queue: FairQueue
) -> None:
    async with connect(server.port) as wire:
        await wire.send(GET.replace(b"wait=1s", b"consistent"))
        for _ in range(2):
            await until(lambda: bool(queue.tickets), seconds=30)
            queue.start_next()
        assert (await wire.response()).status == 404
