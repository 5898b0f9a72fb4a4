"""What happens to a request that has to wait for its task."""

from __future__ import annotations

import math
from typing import Any

import pytest

from registry.errors import WaitedTooLong
from registry.http import protocol
from registry.http.server import HttpServer
from registry.http.urgency import VITAL, urgency_of
from registry.runtime.fair_queue import FairQueue
from registry.runtime.pacing.admission import running_lanes
from registry.runtime.shares import Urgency, has_written
from support.http_api.wire import connect
from support.timing.waiting import until

PUT = b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n1"
GET = b"GET /v1/kv/a?wait=1s HTTP/1.1\r\nHost: x\r\n\r\n"  # in another lane


@pytest.fixture
async def queue(server: HttpServer, monkeypatch: pytest.MonkeyPatch) -> FairQueue:
    """Usual requests wait here until the test decides."""
    lane, made = running_lanes()[Urgency.USUAL], FairQueue()
    monkeypatch.setattr(lane, "has_room", lambda: False)
    monkeypatch.setattr(lane, "queue", lambda: made)
    return made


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
    assert urgency_of("PUT", VITAL[-1], b"", {"content-length": "4000"}) is Urgency.VITAL
    assert urgency_of("PUT", VITAL[-1], b"", {"content-length": "40000"}) is Urgency.USUAL
    assert urgency_of("PUT", "/v1/txn", b"index=1", {}) is Urgency.USUAL
