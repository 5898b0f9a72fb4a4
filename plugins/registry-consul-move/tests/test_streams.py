"""The calls on the streams of a connection, which is a queue here."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest
from registry_consul_move.bridge import codec, streams
from registry_consul_move.bridge.memory import CONVERSIONS_MAX, Memory
from registry_consul_move.bridge.messages import Request
from registry_consul_move.bridge.single_stream import SingleStream
from registry_consul_move.bridge.yamux import ACK, DATA, FIN, GO_AWAY, HEAD, PING, RST, SYN, Yamux

from registry.errors import Overloaded
from registry.plugin_api import RelayedResponse
from support.timing.waiting import until
from support.timing.work import calls_per_iteration

BYTES_MAX = 600_000


def request(method: str, **arguments: Any) -> bytes:
    return codec.encode({"ServiceMethod": method, "Seq": 7}) + codec.encode(arguments)


def reply(method: str, value: bytes = b"\xc3", error: str = "") -> bytes:
    return codec.encode({"ServiceMethod": method, "Seq": 7, "Error": error}) + value


class Peer:
    """A `ServerConnection` with its client, and methods that wait for `release`."""

    def __init__(self) -> None:
        self.incoming = asyncio.Queue[bytes]()
        self.written = bytearray()
        self.held = (0, 0)
        self.warnings = []
        self.working: set[str] = set()
        self.release = asyncio.Event()
        self.is_ending = asyncio.Event()
        self.read, self.warn = self.incoming.get, self.warnings.append
        self.ending = self.is_ending.wait
        self.is_full = False

    async def write(self, data: bytes) -> None:
        self.written += data

    def hold(self, *, unfinished_bytes: int, unsent_bytes: int) -> None:
        self.held = unfinished_bytes, unsent_bytes

    async def call(self, size: int, work: Callable[[], Awaitable[bytes]], blocks: bool) -> bytes:
        if self.is_full:
            raise Overloaded("too many")
        return await work()

    async def answer(self, call: Request) -> bytes:
        self.working.add(call.head.method)
        try:
            await self.release.wait()
        finally:
            self.working.remove(call.head.method)
        return call.reply(b"\xc3")

    def send(self, stream: int, data: bytes = b"", flags: int = SYN) -> None:
        self.incoming.put_nowait(HEAD.pack(0, DATA, flags, stream, len(data)) + data)

    def frames(self) -> list[tuple[int, int, int, bytes]]:
        found = []
        data = bytes(self.written)
        while data:
            _, kind, flags, stream, n = HEAD.unpack_from(data)
            end = HEAD.size + (n if kind == DATA else 0)
            found.append((kind, flags, stream, data[HEAD.size : end]))
            data = data[end:]
        return found

    def replies(self) -> dict[int, bytes]:
        found = defaultdict[int, bytes](bytes)
        for _, _, stream, data in self.frames():
            found[stream] += data
        return {stream: data for stream, data in found.items() if data}

    def flagged(self, flag: int) -> set[int]:
        return {stream for _, flags, stream, _ in self.frames() if flags & flag}


@asynccontextmanager
async def serving(kind: type = Yamux) -> AsyncIterator[tuple[Peer, asyncio.Task[Any]]]:
    """Give the peer and a task, which returns the errors that have ended the connection."""

    async def run() -> list[type[Exception]]:
        try:
            await served.run(b"")
        except ExceptionGroup as errors:
            return [type(each) for each in errors.exceptions]
        return []

    peer = Peer()
    served = streams.Streams(
        peer, Memory(peer.hold), kind(), peer.answer, request_bytes_max=BYTES_MAX
    )
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(run())
        yield peer, task
        task.cancel()


async def test_a_stream_serves_one_call_after_the_other() -> None:
    async with serving() as (peer, _):
        data = request("first") + request("second")
        peer.send(1, data[:5])
        peer.send(1, data[5:], flags=0)
        await until(lambda: peer.working)
        assert peer.working == {"first"}
        assert peer.held[0] > len(request("second"))
        peer.release.set()
        await until(lambda: peer.replies() == {1: reply("first") + reply("second")})
        peer.send(1, flags=FIN)
        await until(lambda: peer.flagged(FIN) and peer.held == (0, 0))


async def test_a_closed_stream_cancels_its_query_and_a_reset_any_call() -> None:
    async with serving() as (peer, _):
        peer.send(1, request("query", MinQueryIndex=5))
        peer.send(3, request("write"))
        peer.send(5, request("other write"))
        await until(lambda: len(peer.working) == 3)
        for stream, flag in ((1, FIN), (3, FIN), (5, RST)):
            peer.send(stream, flags=flag)
        await until(lambda: peer.working == {"write"})
        peer.release.set()
        await until(lambda: peer.flagged(FIN) == {1, 3})
        assert peer.replies() == {3: reply("write")}


async def test_a_closed_connection_cancels_its_calls() -> None:
    async with serving() as (peer, task):
        peer.send(1, request("write"))
        await until(lambda: peer.working)
        peer.incoming.put_nowait(b"")
        assert await task == [ConnectionResetError]
        assert not peer.working


async def test_an_ending_server_finishes_writes_and_sends_other_calls_elsewhere() -> None:
    def elsewhere(method: str) -> bytes:
        return reply(method, b"\x80", streams.ENDING)

    async with serving() as (peer, task):
        peer.send(1, request("query", MinQueryIndex=5))
        await until(lambda: peer.working)
        peer.is_ending.set()
        assert await task == []
        assert (peer.replies(), peer.working) == ({1: elsewhere("query")}, set())
    async with serving() as (peer, task):
        peer.send(1, request("write"))
        peer.send(3)  # clients keep idle streams for later calls
        await until(lambda: peer.working and peer.flagged(ACK) == {1, 3})
        peer.is_ending.set()
        await until(lambda: peer.frames()[-1][0] == GO_AWAY)
        peer.send(3, request("late write"), flags=0)
        await until(peer.replies)
        peer.release.set()
        assert await task == []
        assert peer.replies() == {1: reply("write"), 3: elsewhere("late write")}


@pytest.mark.parametrize(
    ("parts", "warning"),
    [
        pytest.param([b"\xc1"], "invalid MessagePack", id="no value"),
        pytest.param([b"\x91" * 5000], "invalid MessagePack", id="deep nesting"),
        pytest.param([b"\x01\x80"], "without a valid head", id="no head"),
        pytest.param([b"\xdb\xff\xff\xff\xff", *[bytes(200_000)] * 3], "more than", id="4 GiB"),
    ],
)
async def test_a_bad_request_ends_only_its_stream(parts: list[bytes], warning: str) -> None:
    async with serving() as (peer, _):
        peer.release.set()
        peer.send(1)
        for part in parts:
            peer.send(1, part, flags=0)
        peer.send(3, request("good"))
        await until(lambda: peer.replies() == {3: reply("good")})
        assert peer.flagged(RST) == {1}
        assert [warning in each for each in peer.warnings] == [True]
        assert peer.held[0] < 1000


async def test_a_flood_of_streams_leaves_turns_to_other_connections() -> None:
    async with serving() as (peer, _):
        peer.incoming.put_nowait(
            b"".join(HEAD.pack(0, DATA, SYN, n, 1) + b"\xc1" for n in range(1, 1000, 2))
        )
        while not peer.warnings:  # noqa: ASYNC110
            await asyncio.sleep(0)
        assert len(peer.warnings) == streams.EVENTS_PER_STEP
        await until(lambda: len(peer.flagged(RST)) == 500)


async def test_a_flood_of_pings_leaves_turns_to_other_connections() -> None:
    async with serving() as (peer, _):
        with calls_per_iteration() as calls:
            peer.incoming.put_nowait(HEAD.pack(0, PING, SYN, 0, 1) * 5000)
            await until(lambda: len(peer.written) >= 5000 * HEAD.size)
    assert max(calls) < 10_000


async def test_a_refused_call_gets_an_error() -> None:
    async with serving() as (peer, _):
        peer.is_full = True
        peer.send(1, request("any"))
        refusal = reply("any", b"\x80", "RPC rate limit exceeded: too many")
        await until(lambda: peer.replies() == {1: refusal})


async def test_a_late_request_and_a_silent_client_are_dropped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(streams, "PING_INTERVAL_S", 0)
    monkeypatch.setattr(streams, "REQUEST_S_MAX", -1)
    async with serving() as (peer, task):
        peer.send(1, request("late")[:-1])
        assert await task == [TimeoutError]
        assert peer.warnings == ["a call is dropped: its request did not arrive in time"]
        assert PING in {kind for kind, *_ in peer.frames()}


@pytest.mark.parametrize(("index", "expected"), [(0, reply("call")), (5, b"")])
async def test_a_plain_connection_can_be_half_closed(index: int, expected: bytes) -> None:
    async with serving(SingleStream) as (peer, task):
        peer.incoming.put_nowait(request("call", MinQueryIndex=index))
        await until(lambda: peer.working)
        peer.incoming.put_nowait(b"")
        await until(peer.incoming.empty)
        peer.release.set()
        assert await task == []
        assert peer.written == expected


async def test_responses_count_at_once_and_few_large_ones_are_converted_together() -> None:
    peer = Peer()
    memory = Memory(peer.hold)
    converting = []
    shared = bytes(500)

    async def call(size: int) -> None:
        async def respond() -> RelayedResponse:
            return RelayedResponse(200, {}, [shared, bytes(size)])

        await memory.receive(respond())
        converting.append(size)
        await peer.release.wait()
        await memory.receive(respond())  # a second request does not wait for its own turn

    sizes = [100_000] * 20 + [10]
    async with asyncio.TaskGroup() as tasks:
        for size in sizes:
            tasks.create_task(call(size))
        await until(lambda: 10 in converting)
        assert converting == [100_000] * CONVERSIONS_MAX + [10]
        assert peer.held == (0, len(shared) + sum(sizes))
        peer.release.set()
    assert peer.held == (0, 0)
