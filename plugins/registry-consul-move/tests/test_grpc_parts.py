"""The gRPC transport with clients that misbehave, and a subscription at a server that lags."""

import asyncio
import struct
import tracemalloc
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from h2 import events
from h2.connection import H2Connection
from registry_consul_move.bridge.caller import ConsulClient
from registry_consul_move.bridge.grpc import subscription, transport
from registry_consul_move.bridge.grpc.schema import Event, Subscribe
from registry_consul_move.bridge.memory import Memory
from registry_consul_move.bridge.methods.call import Call, CallError

from registry.errors import RemoteProtocolError
from registry.http.schemas import catalog_objects
from registry.plugin_api import RelayedResponse
from registry.values.proxy_settings import PROXY_SETTINGS
from support.timing.waiting import until

WINDOW = 65_535


class Peer:
    """A client, and the `ServerConnection` to it. A call gets as many bytes as its path says."""

    def __init__(self) -> None:
        self.http2 = H2Connection()
        self.sent = asyncio.Queue[bytes]()
        self.http2.initiate_connection()
        self.events: list[Any] = []
        self.is_ending = asyncio.Event()
        self.read = self.sent.get
        self.ending = self.is_ending.wait
        self.held_bytes = self.calls = self.largest_write = 0

    async def write(self, data: bytes) -> None:
        self.largest_write = max(self.largest_write, len(data))
        self.events += self.http2.receive_data(data)

    def hold(self, **sizes: int) -> None:
        self.held_bytes = sum(sizes.values())

    async def answer(self, request: transport.Request, send: transport.Send) -> None:
        self.calls += 1
        try:
            await send([bytes(int(request.path[1:]) - 5)])
            await asyncio.Future()
        finally:
            self.calls -= 1

    async def serve(self) -> None:
        await transport.Transport(self, Memory(self.hold), self.answer).run(b"")

    def flush(self) -> None:
        self.sent.put_nowait(self.http2.data_to_send())

    def open(self, size: int, *, is_whole: bool = True) -> int:
        stream = self.http2.get_next_available_stream_id()
        headers = {":method": "POST", ":scheme": "http", ":authority": "a", ":path": f"/{size}"}
        self.http2.send_headers(stream, list(headers.items()))
        self.http2.send_data(stream, bytes(5), end_stream=is_whole)
        self.flush()
        return stream

    def of(self, stream: int, kind: type) -> list[Any]:
        return [each for each in self.events if type(each) is kind and each.stream_id == stream]

    async def receives(self, stream: int, size: int) -> None:
        await until(lambda: sum(len(e.data) for e in self.of(stream, events.DataReceived)) == size)

    async def status(self, stream: int) -> bytes:
        await until(lambda: self.of(stream, events.TrailersReceived))
        return dict(self.of(stream, events.TrailersReceived)[0].headers)[b"grpc-status"]


@asynccontextmanager
async def served() -> AsyncIterator[Peer]:
    peer = Peer()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(peer.serve())
        yield peer
        peer.is_ending.set()
    assert peer.calls == peer.held_bytes == 0


async def test_windows_a_reset_and_a_server_that_stops() -> None:
    async with served() as peer:
        await peer.receives(slow := peer.open(200_000), WINDOW)
        assert peer.held_bytes >= 200_000
        other = peer.open(10)
        await until(lambda: peer.calls == 2)
        peer.http2.increment_flow_control_window(1 << 20)
        peer.flush()
        await peer.receives(other, 10)
        peer.http2.increment_flow_control_window(7, slow)
        peer.flush()
        await peer.receives(slow, WINDOW + 7)
        peer.http2.reset_stream(slow)
        peer.flush()
        await until(lambda: peer.calls == 1 and peer.held_bytes < 100)
    assert await peer.status(other) == b"14"
    assert type(peer.events[-1]) is events.ConnectionTerminated


async def test_snapshots_are_sent_one_after_the_other() -> None:
    async with served() as peer:
        await peer.receives(peer.open(WINDOW), WINDOW)
        assert peer.largest_write > WINDOW
        streams = [peer.open(50_000) for _ in range(3)]
        await until(lambda: peer.calls == 4)
        peer.http2.increment_flow_control_window(1 << 20)
        peer.flush()
        await peer.receives(streams[-1], 50_000)
    order = [each.stream_id for each in peer.events if type(each) is events.DataReceived]
    assert order == sorted(order)


async def test_stalled_streams_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transport, "STALL_S_MAX", 0.01)
    async with served() as peer:
        assert await peer.status(peer.open(10, is_whole=False)) == b"14"
        assert await peer.status(peer.open(200_000)) == b"14"
        assert peer.held_bytes == 0


@pytest.mark.parametrize(
    ("last", "error"), [(bytes(9), RemoteProtocolError), (b"", ConnectionResetError)]
)
async def test_a_broken_connection_ends_its_calls(last: bytes, error: type[Exception]) -> None:
    peer = Peer()
    peer.open(200_000)
    peer.sent.put_nowait(last)
    with pytest.raises(ExceptionGroup) as caught:
        await peer.serve()
    assert [type(each) for each in caught.value.exceptions] == [error]
    assert peer.calls == peer.held_bytes == 0


def frame(kind: int, payload: bytes, stream: int = 0) -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, 0]) + stream.to_bytes(4) + payload


@pytest.mark.parametrize(
    "start",
    [
        pytest.param(frame(0, bytes(1 << 20), 1)[:9], id="frame"),
        pytest.param(frame(1, bytes(16_000), 1) + frame(9, bytes(16_000), 1) * 2, id="headers"),
    ],
)
@pytest.mark.parametrize("read_bytes", [5, 1 << 16])
async def test_an_oversized_frame_is_not_buffered(start: bytes, read_bytes: int) -> None:
    peer = Peer()
    peer.flush()
    for at in range(0, len(start), read_bytes):
        peer.sent.put_nowait(start[at : at + read_bytes])
    peer.sent.put_nowait(b"")
    with pytest.raises(ExceptionGroup) as caught:
        await peer.serve()
    assert caught.group_contains(RemoteProtocolError, match="more than")


async def test_the_limit_for_headers_holds_for_each_request() -> None:
    async with served() as peer:
        for _ in range(5):
            headers = {":method": "POST", ":scheme": "http", ":authority": "a", ":path": "/10"}
            stream = peer.http2.get_next_available_stream_id()
            peer.http2.send_headers(stream, [*headers.items(), ("long", "~" * 12_000)])
            peer.http2.send_data(stream, bytes(5), end_stream=True)
            peer.flush()
            await peer.receives(stream, 10)


async def test_unknown_settings_take_no_memory() -> None:
    async with served() as peer:
        await peer.receives(peer.open(10), 10)
        settings = b"".join(struct.pack(">HI", code, 1) for code in range(100, 2800))
        tracemalloc.start()
        try:
            peer.sent.put_nowait(frame(4, settings))
            await peer.receives(peer.open(10), 10)
            assert tracemalloc.get_traced_memory()[0] < 1 << 20
        finally:
            tracemalloc.stop()


async def test_a_client_cannot_make_the_server_keep_the_headers_of_replies() -> None:
    async with served() as peer:
        peer.http2.update_settings({1: 1 << 31})  # HEADER_TABLE_SIZE
        await peer.receives(peer.open(10), 10)
        assert not peer.http2.decoder.header_table.dynamic_entries  # a copy of the server's table


async def test_a_client_must_answer_pings(monkeypatch: pytest.MonkeyPatch) -> None:
    class Tiring(Peer):
        async def write(self, data: bytes) -> None:
            await super().write(data)
            if len(self.events) < 20 and (answer := self.http2.data_to_send()):
                self.sent.put_nowait(answer)

    monkeypatch.setattr(transport, "PING_INTERVAL_S", 0.001)
    monkeypatch.setattr(transport, "UNANSWERED_PINGS_MAX", 10)
    with pytest.raises(ExceptionGroup) as caught:
        await (peer := Tiring()).serve()
    assert caught.group_contains(TimeoutError)
    assert len(peer.events) >= 20


async def test_a_server_that_lags_asks_the_leader_and_ends_without_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(subscription, "RETRY_S", 0)
    responses = [RelayedResponse(200, {"x-consul-index": index}, [b"[]"]) for index in "39"]
    http = AsyncMock(side_effect=[*responses, RelayedResponse(500, {}, [b"No cluster leader"])])
    call = Call(Mock(http=Mock(send=http)), ConsulClient("a", Memory(hold := Mock())), {})
    request = Subscribe(topic=1, name="web", index=7).SerializeToString()
    with pytest.raises(CallError, match="No cluster leader"):
        await subscription.subscribe(call, request, send := AsyncMock())
    modes = [each.args[0].query[0][0] for each in http.call_args_list]
    assert modes == ["max_stale", "leader", "max_stale"]
    send.assert_called_once()
    assert Event.FromString(send.call_args.args[0][-1]).index == 9
    hold.assert_called_with(unfinished_bytes=0, unsent_bytes=0)


def test_the_schema_has_each_field_of_the_api() -> None:
    shown = {
        "Node": catalog_objects.NodeObject.__struct_encode_fields__,
        "Service": catalog_objects.NodeServiceObject.__struct_encode_fields__,
        "Check": catalog_objects.CheckObject.__struct_encode_fields__,
        "Definition": set(catalog_objects._NAMES.values()) - {"ExpectStatus", "ExpectText"},
        **{name: [each.name for each in PROXY_SETTINGS[name]] for name in ("Proxy", "Upstream")},
    }
    for message, names in shown.items():
        known = Event.DESCRIPTOR.file.message_types_by_name[message].fields_by_name
        assert set(names) - set(known) <= {"CreateIndex", "ModifyIndex"}
