"""Serves incoming TCP streams, and opens those that the core requests. One message each way.

In a pool of 5,000 nodes a push/pull has 1.5 MB, and an attacker may send 10 MB. Decoding that would
block the event loop. So one thread decodes all long messages, and a flood of them takes at most
half of the interpreter's time. The core then applies a message in small steps, at which the streams
take turns. Replies are assembled from cached bytes, without that thread.

Source: gossip.md, section 2.7.
"""

import asyncio
import socket
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final

from registry.errors import Overloaded, RemoteProtocolError
from registry.membership.addresses import Address, format_address
from registry.membership.interfaces import STREAMS_MAX, OpenStream, StreamContent
from registry.membership.shell.live_core import LiveCore, now_ms
from registry.membership.shell.metrics import PoolMetrics
from registry.membership.swim.exchange import validate_reply
from registry.membership.swim.stream_reader import LongMessage, NoReply, StreamBuffer, StreamResult
from registry.membership.swim.wire import Ping, PushPull, SwimNode, encode_push_pull
from registry.runtime.fairness.budget import Budget, Claim, expire
from registry.runtime.fairness.flow_keys import current_caller
from registry.runtime.fairness.slots import Irrevocable, Slots
from registry.runtime.listener import Accepted, Listener, StreamProtocol
from registry.runtime.open_files import outgoing_slots
from registry.runtime.pacing.input_slices import InputSlices
from registry.values.wire.source_address import source_address

#: Messages above this size, before or after decompression, are decoded in a thread.
SHORT_BYTES: Final = 4096

#: The memory limit for all received messages over `SHORT_BYTES`, except those being decoded.
LONG_BYTES_MAX: Final = 48 << 20

#: The limit on incoming connections, including those that have sent nothing yet.
CONNECTIONS_MAX: Final = 4 * STREAMS_MAX

#: How many requests may be handed to the decoding thread at a time. The others wait in a queue,
#: where they can still be refused.
_DECODING_MAX: Final = 4

#: How many push/pulls with a long Serf state are merged at a time. While a state is merged, it can
#: take 70 times its size in memory.
_MERGING_MAX: Final = 2
_LONG_STATE_BYTES: Final = 8192

#: How long a request may wait to be decoded, and then again to be served. Peers give up at 10 s.
_WAIT_S_MAX: Final = 4.0

_CHUNK_BYTES = 64 << 10

#: About the size of a node in a push/pull, without its name and metadata.
_NODE_BYTES = 64

#: After a state exchange, the next reply is delayed by this much per 64 KiB of the last reply, so
#: that more requests can share it. With 5,000 members that is 0.1 s, ten times the cost of a reply.
_GATHER_MS_PER_CHUNK = 4

_thread = ThreadPoolExecutor(1, thread_name_prefix="gossip-streams")


class Streams:
    def __init__(self, live: LiveCore) -> None:
        self._live = live
        self._decoding = Slots(_DECODING_MAX, _WAIT_S_MAX)
        self._serving = Slots(STREAMS_MAX, _WAIT_S_MAX)
        self._merging = Slots(_MERGING_MAX, _WAIT_S_MAX)
        self._input_slices = InputSlices()
        self._gather_until_ms = 0.0
        self._memory = Budget(LONG_BYTES_MAX, "long gossip messages")

    # Incoming streams.

    def listen(self, sock: socket.socket) -> Listener:
        name = f"{self._live.settings.label.upper()} gossip"
        make = partial(StreamProtocol, self._accept)
        return Listener(name, sock, make, connections_max=CONNECTIONS_MAX)

    def _accept(
        self, accepted: Accepted, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._live.metrics.count("memberlist.tcp.accept")
        is_allowed = self._live.settings.allows(accepted.peer[0]) and not self._live.is_silent
        if is_allowed and (task := self._live.spawn(self._serve(accepted, reader, writer))):
            # Close in a callback: if the task is cancelled before it starts, a `finally` in
            # `_serve` would never run.
            task.add_done_callback(lambda _: writer.transport.abort())
        else:
            writer.transport.abort()

    async def _serve(
        self, accepted: Accepted, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        settings = self._live.settings
        log = self._live.log
        swim = self._live.running.swim
        current_caller.set(accepted.caller)
        try:
            async with asyncio.timeout(settings.swim.stream_timeout_ms / 1000) as limit:
                with self._memory.claim(accepted.caller, 0, partial(expire, limit)) as memory:
                    received = count_received(memory)
                    request = await read_message(
                        reader, received, swim.envelope.refuses_stream, self._input_slices
                    )
                    if request:
                        accepted.establish()
                        await self._answer(memory, request, writer)
                writer.close()
                await writer.wait_closed()
        except (OSError, TimeoutError, RemoteProtocolError, Overloaded) as error:
            self._live.metrics.count("memberlist.tcp.failed")
            log.debug("a stream failed: peer=%s reason=%s", format_address(accepted.peer), error)

    async def _answer(self, memory: Claim, data: bytes, writer: asyncio.StreamWriter) -> None:
        request = await self._decode_short(data) or await self._decode_in_slices(memory, data)
        if isinstance(request, Ping):
            await self._send_reply(request, writer)  # not queued: a late ack makes us look dead
        else:
            await self._serving.run(
                memory.caller, "", 1, partial(self._send_reply, request, writer)
            )

    async def _decode_in_slices(self, memory: Claim, data: bytes) -> StreamResult:
        """Decode a long request in the thread, once a slot is free.

        Under overload, both the memory budget and the timeout drop the oldest request first, which
        is the request being decoded. To protect that request, its memory is not charged during
        decoding, and it keeps its slot even after a timeout. The number of slots bounds the
        uncharged memory.
        """

        def start() -> Irrevocable:
            if memory.is_displaced:  # evicted from the budget, and about to be cancelled
                raise Overloaded("too many long gossip messages")
            memory.release()
            return Irrevocable(self._decode_in_thread(data))

        request: StreamResult = await self._decoding.run(memory.caller, "", 1, start)
        memory.resize(max(len(data), _decoded_bytes(request)))
        return request

    async def _send_reply(self, request: StreamResult, writer: asyncio.StreamWriter) -> None:
        reply = await self._reply_to(request)
        if reply and not writer.is_closing():
            self._live.metrics.count("memberlist.tcp.sent", len(reply))
            writer.write(reply)
            await writer.drain()

    async def _reply_to(self, request: StreamResult) -> bytes:
        steps = self._live.running.swim.handle_request(request)
        if isinstance(request, PushPull) and (wait_ms := self._gather_until_ms - now_ms()) > 0:
            await asyncio.sleep(wait_ms / 1000)
        run = partial(self._run_steps, steps)
        if isinstance(request, PushPull) and len(request.user_state) > _LONG_STATE_BYTES:
            answer = await self._merging.run(current_caller.get(), "", 1, run)
        else:
            answer = await run()
        reply = b"" if answer is None else answer.encode()
        if self._gather_until_ms < now_ms():
            self._gather_until_ms = now_ms() + len(reply) // _CHUNK_BYTES * _GATHER_MS_PER_CHUNK
        return reply

    # Outgoing streams.

    async def exchange(self, request: OpenStream) -> None:
        """Send the request, and pass the reply or the failure to the core."""
        result = await self._ask(request)
        await self._run_steps(self._live.running.swim.handle_reply(request.token, result))
        self._live.wake.set()

    async def read_nodes(self, address: Address) -> Sequence[SwimNode]:
        """Fetch another node's list of nodes, without revealing ours.

        Raises `RemoteProtocolError`.
        """
        envelope = self._live.running.swim.envelope
        content = StreamContent(
            lambda: envelope.encode_stream(encode_push_pull(PushPull(join=False, nodes=())))
        )
        request = OpenStream(0, address, content, self._live.settings.swim.stream_timeout_ms)
        return validate_reply(await self._ask(request)).nodes

    async def is_refused(self, address: Address) -> bool:
        """Whether a TCP connection to the address is refused. A timeout does not count."""
        settings = self._live.settings
        source = source_address(settings.bind[0], address[0])
        try:
            async with asyncio.timeout(settings.swim.probe_interval_ms / 1000):
                _, writer = await asyncio.open_connection(*address, local_addr=source)
        except OSError as error:
            return isinstance(error, ConnectionRefusedError)
        writer.close()
        return False

    async def _ask(self, request: OpenStream) -> StreamResult:
        if self._live.is_silent:
            return NoReply("gossip is paused")
        try:
            async with asyncio.timeout(request.timeout_ms / 1000), outgoing_slots("gossip"):
                reply = await exchange_message(
                    request, self._live.settings.bind[0], self._live.metrics
                )
        except (OSError, RemoteProtocolError) as error:
            address = format_address(request.address)
            return NoReply(f"dial tcp {address}: {dial_error(error)}")
        return await self._decode_short(reply) or await self._decode_in_thread(reply)

    # Both directions.

    async def _decode_short(self, data: bytes) -> StreamResult | None:
        """Decode a message on the event loop. Returns None if it is too long for that."""
        if len(data) > SHORT_BYTES:
            return None
        read = partial(self._live.running.swim.read_stream, data, SHORT_BYTES)
        result = await self._input_slices.run(current_caller.get(), read)
        return None if isinstance(result, LongMessage) else result

    def _decode_in_thread(self, data: bytes) -> asyncio.Future[StreamResult]:
        return asyncio.wrap_future(_thread.submit(self._live.running.swim.read_stream, data))

    async def _run_steps(self, steps: Iterator[None]) -> Any:
        """Run a generator to its end, letting other tasks run at each yield. Returns its value."""

        def step() -> tuple[Any] | None:
            self._live.now()
            try:
                next(steps)
            except StopIteration as end:
                return (end.value,)
            return None

        while True:
            if ended := await self._input_slices.run(current_caller.get(), step):
                return ended[0]
            await asyncio.sleep(0)


def _decoded_bytes(message: StreamResult) -> int:
    """Estimate the size of a message after decompression."""
    if isinstance(message, PushPull):
        nodes = sum(_NODE_BYTES + len(node.name) + len(node.meta) for node in message.nodes)
        return nodes + len(message.user_state)
    return 0


async def read_message(
    reader: asyncio.StreamReader,
    received: Callable[[int], None] = lambda byte_count: None,
    is_refused: Callable[[bytes], bool] = lambda beginning: False,
    input_slices: InputSlices | None = None,
) -> bytes:
    """Read one complete message, or b"" if the peer closes first. Raises `RemoteProtocolError`.

    `received` is called with the size of each chunk. If `is_refused` returns True for the first
    chunk, reading stops and that chunk is returned. With `input_slices`, each chunk waits for its
    turn.
    """
    buffer = StreamBuffer()
    is_first = True
    while chunk := await reader.read(_CHUNK_BYTES):
        if is_first and is_refused(chunk):
            return chunk
        is_first = False
        received(len(chunk))
        feed = partial(buffer.feed, chunk)
        message = await input_slices.run(current_caller.get(), feed) if input_slices else feed()
        if message is not None:
            return message
    return b""


async def exchange_message(request: OpenStream, bind_ip: str, metrics: PoolMetrics) -> bytes:
    """Send a request and return the reply. Raises `OSError` and `RemoteProtocolError`."""
    data = request.content.encode()
    source = source_address(bind_ip, request.address[0])
    reader, writer = await asyncio.open_connection(*request.address, local_addr=source)
    metrics.count("memberlist.tcp.connect")
    metrics.count("memberlist.tcp.sent", len(data))
    try:
        writer.write(data)
        await writer.drain()
        reply = await read_message(reader)
        writer.close()
        await writer.wait_closed()
        return reply
    finally:
        writer.transport.abort()


def dial_error(error: Exception) -> str:
    """Describe why an address could not be reached, in Consul's wording where it has one."""
    if isinstance(error, TimeoutError):
        return "i/o timeout"
    if isinstance(error, ConnectionRefusedError):
        return "connect: connection refused"
    if isinstance(error, OSError):
        return error.strerror or str(error)
    return f"the peer speaks another protocol, use the port serf_lan or serf_wan: {error}"


def count_received(memory: Claim) -> Callable[[int], None]:
    """Return a callback that counts received bytes, and charges `memory` beyond `SHORT_BYTES`."""
    total = 0

    def received(byte_count: int) -> None:
        nonlocal total
        total += byte_count
        if total > SHORT_BYTES:
            memory.resize(total)

    return received
