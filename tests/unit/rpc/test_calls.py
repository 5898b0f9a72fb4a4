"""RPC over real sockets: calls, cancellation, refusals, lost peers, and the pool's backoff."""

import asyncio
import logging
import random
import socket
from collections.abc import AsyncIterator, Awaitable
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from functools import partial
from typing import Any, NoReturn
from unittest.mock import Mock, patch

import msgspec
import pytest

from registry.errors import (
    ConfigError,
    ConnectionLost,
    LocalProtocolError,
    NotLeader,
    Overloaded,
    RegistryError,
    TooLarge,
    UnknownMethod,
    Unreachable,
)
from registry.raft.config import RaftConfig
from registry.raft.shell.settings import RaftSettings
from registry.rpc.caller import RemoteClient
from registry.rpc.connection import Connection, dial
from registry.rpc.pool import Pool, RpcPoolSettings, hello_error
from registry.rpc.server import RpcServer
from registry.rpc.settings import RpcServerSettings
from registry.rpc.stream import (
    PREFACE,
    AnyFrame,
    Cancel,
    ConnectionLimits,
    Goodbye,
    Hello,
    Pong,
    RpcNotice,
    RpcPing,
    RpcRequest,
    Side,
    Stream,
)
from registry.runtime.fairness import call_budget
from registry.runtime.fairness.priority import Priority
from registry.values.telemetry.recorder import NullRecorder
from support.access.authorities import ENCRYPT
from support.access.secure_agents import security_of
from support.http_api.wire import outcome_of
from support.timing.waiting import until
from support.timing.work import calls_per_iteration

CLIENT = Hello("dc1", "client")
SERVER = Hello("dc1", "server")


@asynccontextmanager
async def running(*parts: Any) -> AsyncIterator[None]:
    """Run the `run` methods of all parts until the block ends."""
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(part.run()) for part in parts]
        await asyncio.sleep(0)  # lets them start
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()


class Handlers:
    """The handlers of the server under test."""

    def __init__(self) -> None:
        self.cancelled: list[bytes] = []
        self.waiting = 0
        self.told: list[bytes] = []
        self.release = asyncio.Event()

    async def echo(self, caller: RemoteClient, body: bytes) -> bytes:
        return caller.hello.node.encode() + b":" + body

    async def refuse(self, caller: RemoteClient, body: bytes) -> bytes:
        raise NotLeader("server-2")

    async def bug(self, caller: RemoteClient, body: bytes) -> bytes:
        raise ZeroDivisionError

    async def big(self, caller: RemoteClient, body: bytes) -> bytes:
        return bytes(int(body))

    async def wait(self, caller: RemoteClient, body: bytes) -> bytes:
        self.waiting += 1
        try:
            await self.release.wait()
        except asyncio.CancelledError:
            self.cancelled.append(body)
            raise
        finally:
            self.waiting -= 1
        return body

    def tell(self, caller: RemoteClient, body: bytes) -> None:
        if body == b"bug":
            raise ZeroDivisionError
        self.told.append(body)


@pytest.fixture
def handlers() -> Handlers:
    return Handlers()


def make_server(handlers: Handlers, **options: Any) -> tuple[RpcServer, str]:
    """Return a bound server and its address."""
    server = RpcServer(
        SERVER, NullRecorder(), hello_error=lambda hello: hello_error(SERVER, hello), **options
    )
    names = ("echo", "refuse", "bug", "big", "wait")
    server.serve({name: getattr(handlers, name) for name in names}, {"tell": handlers.tell})
    return server, f"127.0.0.1:{server.bind('127.0.0.1', 0)}"


@pytest.fixture
async def address(handlers: Handlers) -> AsyncIterator[str]:
    server, address = make_server(
        handlers, settings=RpcServerSettings(limits=ConnectionLimits(1 << 20))
    )
    async with running(server):
        yield address


@pytest.fixture
async def connection(address: str) -> AsyncIterator[Connection]:
    connection = await dial(address, CLIENT)
    yield connection
    connection.close()


async def test_concurrent_calls_and_their_answers_share_writes(
    connection: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    writes: list[bytes] = []
    data_to_send = Stream.data_to_send

    def recorded(stream: Stream) -> bytes:
        writes.append(data_to_send(stream))
        return writes[-1]

    monkeypatch.setattr(Stream, "data_to_send", recorded)
    await asyncio.gather(*(connection.call("echo", b"x") for _ in range(20)))
    assert len([data for data in writes if data]) == 2


async def test_each_call_gets_its_own_answer(connection: Connection) -> None:
    answers = await asyncio.gather(
        *(connection.call("echo", str(number).encode()) for number in range(100))
    )
    assert answers == [b"client:%d" % number for number in range(100)]
    assert connection.peer == SERVER
    assert connection.calls_open == 0


@pytest.mark.parametrize(
    ("method", "body", "kind", "text"),
    [
        ("refuse", b"", NotLeader, "not the leader; another server leads"),
        (
            "nothing",
            b"",
            UnknownMethod,
            "unknown RPC method 'nothing' on server server: "
            "its plugins.disable has the feature, or it runs an older version",
        ),
        (
            "bug",
            b"",
            RegistryError,
            "internal error: ZeroDivisionError; the log of server has details",
        ),
        ("big", b"2000000", TooLarge, "a message of 2000008 bytes is over the limit of 1048576"),
    ],
)
async def test_an_error_keeps_its_type_and_text(
    connection: Connection, method: str, body: bytes, kind: type[Exception], text: str
) -> None:
    with pytest.raises(RegistryError) as caught:
        await connection.call(method, body)
    assert type(caught.value) is kind
    assert str(caught.value).startswith(text)
    assert await connection.call("echo", b"still here") == b"client:still here"


async def test_cancelling_a_call_cancels_its_handler(
    connection: Connection, handlers: Handlers
) -> None:
    async with asyncio.TaskGroup() as group:
        asking = group.create_task(connection.call("wait", b"1"))
        staying = group.create_task(connection.call("wait", b"2"))
        await until(lambda: handlers.waiting == 2, seconds=10)
        asking.cancel()
        await until(lambda: handlers.waiting == 1, seconds=10)
        handlers.release.set()
        assert await staying == b"2"
    assert handlers.cancelled == [b"1"]


async def test_a_timeout_of_the_caller_cancels_the_handler(
    connection: Connection, handlers: Handlers
) -> None:
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.05):
            await connection.call("wait", b"1")
    await until(lambda: handlers.cancelled == [b"1"], seconds=10)


async def test_a_disconnected_caller_cancels_its_handlers(address: str, handlers: Handlers) -> None:
    connection = await dial(address, CLIENT)
    async with asyncio.TaskGroup() as group:
        asking = group.create_task(_outcome(connection.call("wait", b"1")))
        await until(lambda: handlers.waiting == 1, seconds=10)
        connection.close()
        assert isinstance(await asking, ConnectionLost)
    await until(lambda: handlers.cancelled == [b"1"], seconds=10)


async def _outcome(call: Awaitable[bytes]) -> bytes | RegistryError:
    try:
        return await call
    except RegistryError as error:
        return error


async def test_when_a_server_ends_its_open_calls_fail(
    handlers: Handlers,
) -> None:
    server, address = make_server(handlers)
    ended: list[str] = []
    async with asyncio.TaskGroup() as group:
        async with running(server):
            connection = await dial(address, CLIENT)
            connection.when_ended(lambda: ended.append("ended"))
            asking = group.create_task(_outcome(connection.call("wait", b"1")))
            await until(lambda: handlers.waiting == 1, seconds=10)
        assert isinstance(await asking, ConnectionLost)
    assert ended == ["ended"]
    assert handlers.cancelled == [b"1"]
    with pytest.raises(Unreachable):  # nothing was sent, so another server can be tried
        await connection.call("echo", b"")
    assert not connection.notify("tell", [b""])


async def test_after_goodbye_open_requests_are_still_answered(handlers: Handlers) -> None:
    server, address = make_server(handlers)
    async with running(server), asyncio.TaskGroup() as group:
        connection = await dial(address, CLIENT)
        asking = group.create_task(connection.call("wait", b"1"))
        await until(lambda: handlers.waiting == 1, seconds=10)
        server.announce_end("restarting")
        await until(lambda: not connection.is_open, seconds=10)
        with pytest.raises(Unreachable, match="restarting"):
            await connection.call("echo", b"")
        await server.drain(limit_s=0.01)
        assert handlers.waiting == 1
        draining = group.create_task(server.drain())
        await asyncio.sleep(0)
        handlers.release.set()
        await draining
        assert await asking == b"1"
        await until(lambda: connection.has_ended, seconds=10)
        await server.drain()


async def test_a_request_that_outlasts_a_goodbye_fails_with_its_reason(handlers: Handlers) -> None:
    server, address = make_server(handlers)

    async def ask() -> None:
        with pytest.raises(ConnectionLost, match="the gossip key was removed"):
            await connection.call("wait", b"1")

    async with asyncio.TaskGroup() as group, running(server):
        connection = await dial(address, CLIENT)
        group.create_task(ask())
        await until(lambda: handlers.waiting == 1, seconds=10)
        server.announce_end("the gossip key was removed")
        await until(lambda: not connection.is_open, seconds=10)


async def test_after_goodbye_new_connections_are_refused(handlers: Handlers) -> None:
    """Otherwise clients that were sent to other servers would come back at once."""
    server, address = make_server(handlers)
    async with running(server):
        server.announce_end("restarting")
        with pytest.raises(Unreachable, match="restarting"):
            await dial(address, CLIENT)


async def test_notices_arrive_in_order_and_a_failing_one_does_not_stop_them(
    connection: Connection, handlers: Handlers
) -> None:
    assert connection.notify("tell", [b"1", b"bug", b"2"])
    assert connection.notify("unknown", [b"x"])
    assert await connection.call("echo", b"") == b"client:"
    assert handlers.told == [b"1", b"2"]


async def test_a_peer_that_does_not_read_gets_no_more_data(handlers: Handlers) -> None:
    """The caller waits when the buffers of both sides are full, and can be cancelled."""
    async with _silent_peer() as address:
        connection = await dial(address, CLIENT)
        await until(lambda: not connection.notify("tell", [bytes(1 << 20)]), seconds=10)
        assert not connection.is_writable
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05):
                await connection.call("echo", b"")
        assert connection.calls_open == 0
        connection.close()


async def test_a_silent_peer_is_disconnected() -> None:
    async with _silent_peer() as address:
        pool = Pool(CLIENT, RpcPoolSettings(ping_interval_s=0.02, silence_max_s=0.05))
        async with running(pool):
            connection = await pool.connect(address)
            with pytest.raises(ConnectionLost, match=r"no sign of life for 0\.05 s"):
                await connection.call("echo", b"")
            assert not connection.ended_by_peer


async def test_the_kernel_sends_no_late_bytes_to_a_silent_peer() -> None:
    async with _silent_peer() as address:
        connection = await dial(address, CLIENT)
        assert connection._transport
        with connection._transport.get_extra_info("socket").dup() as sock:
            connection._pinged_at = asyncio.get_running_loop().time() - 2
            connection.check(1)
            assert connection.has_ended
            linger = sock.getsockopt(socket.SOL_SOCKET, socket.SO_LINGER, 8)
            assert [bool(each) for each in memoryview(linger).cast("i")] == [True, False]


def test_a_stall_of_this_process_is_not_the_silence_of_the_peer() -> None:
    """The check that is due after the stall runs before the pong is read."""

    class Loop(asyncio.SelectorEventLoop):
        stalled_s = 0.0

        def time(self) -> float:
            return super().time() + self.stalled_s

    async def scenario(loop: Loop) -> None:
        async with _silent_peer() as address:
            pool = Pool(CLIENT, RpcPoolSettings(ping_interval_s=0.02, silence_max_s=60))
            async with running(pool):
                connection = await pool.connect(address)
                check = connection.check

                def check_and_stall(silence_max_s: float, stalled_s: float = 0.0) -> None:
                    check(silence_max_s, stalled_s)
                    if loop.stalled_s:
                        ended.append(connection.has_ended)
                    elif connection._pinged_at is not None:
                        loop.call_soon(setattr, loop, "stalled_s", 100.0)

                connection.check = check_and_stall  # type: ignore[method-assign]
                with pytest.raises(ConnectionLost, match="no sign of life"):
                    await connection.call("echo", b"")

    ended: list[bool] = []
    loop = Loop()
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(scenario(loop))
    assert ended == [False, True]


@pytest.mark.parametrize("cause", ["another call", "its own interval"])
async def test_a_long_poll_causes_no_ping_before(
    cause: str, address: str, handlers: Handlers, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_pinged() -> bool:
        connection.check(silence_max_s=-1)
        connection.check(silence_max_s=-1)  # ends it if the first check has sent a ping
        return connection.has_ended

    async def wait(is_long_poll: bool) -> None:
        with pytest.raises(ConnectionLost):
            await connection.call("wait", b"1", is_long_poll=is_long_poll)

    async def is_heard_after(time_s: float) -> bool:
        await connection.call("echo", b"", is_long_poll=True)
        return connection.heard_at > time_s

    monkeypatch.setattr("registry.rpc.connection.LONG_POLL_PING_S", 3600)
    connection = await dial(address, CLIENT)
    async with asyncio.TaskGroup() as group:
        await until(partial(is_heard_after, connection.used_at))
        group.create_task(wait(is_long_poll=True))
        await until(lambda: handlers.waiting == 1)
        assert not is_pinged()
        if cause == "another call":
            group.create_task(wait(is_long_poll=False))
            await until(lambda: handlers.waiting == 2)
            await until(partial(is_heard_after, connection.used_at))
        else:
            monkeypatch.setattr("registry.rpc.connection.LONG_POLL_PING_S", -1)
        assert is_pinged()


async def test_a_closed_connection_is_distinguished_from_a_silent_peer(handlers: Handlers) -> None:
    server, address = make_server(handlers)
    async with running(server):
        connection = await dial(address, CLIENT)
    await until(lambda: connection.has_ended, seconds=10)
    assert connection.ended_by_peer
    with pytest.raises(Unreachable) as refusal:
        await dial(address, CLIENT)
    assert refusal.value.refused


async def test_a_slow_peer_that_answers_pings_is_not_disconnected(
    connection: Connection, handlers: Handlers
) -> None:
    async with asyncio.TaskGroup() as group:
        asking = group.create_task(connection.call("wait", b"1"))
        await until(lambda: handlers.waiting == 1, seconds=10)
        for _ in range(3):
            connection.check(silence_max_s=-1)  # would end it if the last ping had no answer
            assert connection._pinged_at is not None
            await until(lambda: connection._pinged_at is None)
        handlers.release.set()
        assert await asking == b"1"


@asynccontextmanager
async def _silent_peer() -> AsyncIterator[str]:
    """A peer that sends Hello, and then neither reads nor writes."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        stream = Stream(Side.ACCEPTOR, SERVER)
        while not stream.receive(await reader.read(100)):
            pass
        stream.welcome()
        writer.write(stream.data_to_send())
        reader_transport: Any = writer.transport
        reader_transport.pause_reading()
        await over.wait()
        writer.close()

    over = asyncio.Event()
    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    try:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        over.set()
        server.close()


# Connections that the server refuses


async def test_an_earlier_build_is_refused(address: str, caplog: pytest.LogCaptureFixture) -> None:
    for _ in range(2):
        with pytest.raises(Unreachable, match=r"earlier build"):
            await dial(address, Hello("dc1", "old", format=2))
    assert caplog.text.count("earlier build") == 1


async def test_a_client_of_another_datacenter_is_refused(address: str) -> None:
    with pytest.raises(Unreachable, match="this is datacenter 'dc1', not 'dc2'"):
        await dial(address, Hello("dc2", "client"))


async def test_a_refused_peer_cannot_fill_the_log(
    handlers: Handlers, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.rpc.acceptor.REFUSAL_LINES_MAX", 3)
    server, address = make_server(handlers)
    async with running(server):
        for datacenter in "aaabcdef":
            with pytest.raises(Unreachable):
                await dial(address, Hello(datacenter, "client"))
    assert caplog.text.count("not 'a'") == 1
    assert caplog.text.count("peer refused") == 3


async def test_a_bug_that_a_caller_repeats_cannot_fill_the_log(
    handlers: Handlers, caplog: pytest.LogCaptureFixture
) -> None:
    async def fail(caller: RemoteClient, body: bytes) -> bytes:
        raise KeyError(body)

    server, address = make_server(handlers)
    server.serve({"faulty": fail})
    async with running(server):
        connection = await dial(address, Hello("dc1", "client"))
        for body in (b"a", b"b", b"c"):
            with pytest.raises(RegistryError, match="internal error: KeyError"):
                await connection.call("faulty", body)
        connection.close()
    assert caplog.text.count("request failed") == 1


@pytest.mark.parametrize(
    ("reason", "level"), [("", logging.WARNING), ("leaving", logging.DEBUG)], ids=["up", "ending"]
)
async def test_a_stopping_server_does_not_warn_about_refused_peers(
    handlers: Handlers, caplog: pytest.LogCaptureFixture, reason: str, level: int
) -> None:
    caplog.set_level(logging.DEBUG, "registry.rpc")
    server, address = make_server(handlers)
    async with running(server):
        if reason:
            server.announce_end(reason)
        with pytest.raises(Unreachable):
            await dial(address, Hello("dc2", "client"))
    (refused,) = [each for each in caplog.records if "peer refused" in each.message]
    assert refused.levelno == level


@pytest.mark.parametrize("steps", range(6))
async def test_a_connection_accepted_while_the_server_ends_is_closed(steps: int) -> None:
    """At each stage of the new connection, while a handler of an old one takes long to end."""
    asked = asyncio.Event()
    finish = asyncio.Event()

    async def linger(caller: RemoteClient, body: bytes) -> bytes:
        asked.set()
        with suppress(asyncio.CancelledError):
            await finish.wait()
        await finish.wait()
        return b""

    server = RpcServer(SERVER, NullRecorder(), hello_error=lambda hello: "")
    server.serve({"linger": linger})
    port = server.bind("127.0.0.1", 0)
    async with asyncio.TaskGroup() as group:
        serving = group.create_task(server.run())
        await asyncio.sleep(0)
        connection = await dial(f"127.0.0.1:{port}", CLIENT)
        asking = group.create_task(_outcome(connection.call("linger", b"")))
        await asked.wait()
        with socket.create_connection(("127.0.0.1", port)) as late:
            late.setblocking(False)
            for _ in range(steps):
                await asyncio.sleep(0)
            serving.cancel()
            async with asyncio.timeout(5):
                with suppress(ConnectionResetError):
                    assert await asyncio.get_running_loop().sock_recv(late, 1) == b""
        assert server.connections == 0
        finish.set()
        assert isinstance(await asking, ConnectionLost)


async def test_a_client_of_another_protocol_is_disconnected(address: str) -> None:
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    writer.write(b"GET / HTTP/1.1\r\n\r\n")
    assert await _read_to_the_end(reader) == b""
    writer.close()


async def _read_to_the_end(reader: asyncio.StreamReader) -> bytes:
    """Return the received bytes, whether the connection was closed or reset."""
    try:
        return await reader.read()
    except ConnectionResetError:
        return b""


async def test_a_server_of_another_protocol_is_logged_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """A Consul server reads our first byte and closes the connection."""
    calls = 0

    async def close(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal calls
        calls += 1
        await reader.read(1)
        writer.close()

    stranger = await asyncio.start_server(close, "127.0.0.1", 0)
    address = f"127.0.0.1:{stranger.sockets[0].getsockname()[1]}"
    pool = Pool(CLIENT, RpcPoolSettings(backoff_max_s=0.01))
    async with stranger, running(pool):
        assert str(pool.no_leader()) == "No cluster leader"
        while calls < 10:
            with suppress(Unreachable):
                await pool.connect(address)
            await pool.ready(address)
        reason = f"No cluster leader: {address} speaks another protocol"
        assert str(pool.no_leader()).startswith(reason)
    named = [line for line in caplog.messages if "speaks another protocol" in line]
    assert len(named) == 1
    assert address in named[0]


async def test_a_closed_handshake_gets_advice_only_when_it_lasts(
    handlers: Handlers, caplog: pytest.LogCaptureFixture
) -> None:
    """A server with another key closes the connection, like a server that dies."""
    now_s = 0.0
    settings = RpcPoolSettings(security=security_of(ENCRYPT), backoff_max_s=0.01)
    pool = Pool(CLIENT, settings, clock=lambda: now_s)
    server, address = make_server(handlers)

    async def lines_after_attempt(at_s: float) -> int:
        nonlocal now_s
        now_s = at_s
        with pytest.raises(Unreachable, match="in the handshake"):
            await pool.connect(address)
        return caplog.text.count("handshake with a server failed")

    async with running(server, pool):
        assert [await lines_after_attempt(at_s) for at_s in (0, 1, 9, 11, 12)] == [0, 0, 0, 1, 1]
    assert "compare the TLS settings and gossip keys" in caplog.text


async def test_a_server_that_stops_during_a_handshake_tells_the_caller_why(
    handlers: Handlers, caplog: pytest.LogCaptureFixture
) -> None:
    server, address = make_server(handlers)
    async with running(server):
        reader, writer = await asyncio.open_connection(*address.split(":"))
        caller = Stream(Side.DIALLER, CLIENT)
        greeting = caller.data_to_send()
        with closing(writer):
            writer.write(greeting[:1])
            await until(lambda: server.connections)
            server.announce_end("stopping")
            writer.write(greeting[1:])
            assert caller.receive(await reader.read()) == [Goodbye("stopping")]
    assert not [each for each in caplog.records if each.levelno >= logging.WARNING]


async def test_a_caller_of_another_protocol_is_logged_once(
    handlers: Handlers, caplog: pytest.LogCaptureFixture
) -> None:
    server, address = make_server(handlers)
    async with running(server):
        host, _, port = address.rpartition(":")
        for _ in range(5):
            reader, writer = await asyncio.open_connection(host, int(port))
            writer.write(b"\x04")  # the first byte of a Consul client
            assert await _read_to_the_end(reader) == b""
            writer.close()
    (line,) = (each for each in caplog.messages if "protocol" in each)
    assert line.startswith("caller speaks another protocol")


async def test_a_slow_handshake_times_out(handlers: Handlers) -> None:
    server, address = make_server(handlers, settings=RpcServerSettings(handshake_timeout_s=0.05))
    async with running(server):
        host, _, port = address.rpartition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(PREFACE)
        async with asyncio.timeout(10):
            await _read_to_the_end(reader)
        await until(lambda: server.connections == 0, seconds=10)
        writer.close()


async def test_the_number_of_connections_from_one_address_is_limited(handlers: Handlers) -> None:
    settings = RpcServerSettings(connections_per_address_max=2)
    server, address = make_server(handlers, settings=settings)
    async with running(server):
        first = await dial(address, CLIENT)
        second = await dial(address, CLIENT)
        with pytest.raises(Unreachable):
            await dial(address, CLIENT)
        first.close()
        await until(lambda: server.connections == 1, seconds=10)
        third = await dial(address, CLIENT)
        assert await third.call("echo", b"") == b"client:"
        for each in (second, third):
            each.close()


async def test_a_silent_client_is_disconnected(handlers: Handlers) -> None:
    server, address = make_server(handlers, settings=RpcServerSettings(silence_max_s=1))
    async with running(server):
        connection = await dial(address, CLIENT)
        await until(lambda: server.connections == 0, seconds=10)
        await until(lambda: connection.has_ended, seconds=10)


def test_a_port_in_use_gives_a_clear_error() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(ConfigError, match=rf"listen tcp 127.0.0.1:{port}: bind: address alre"):
            RpcServer(SERVER, NullRecorder(), hello_error=lambda hello: "").bind("127.0.0.1", port)


async def test_a_method_has_one_handler_and_a_server_is_bound_first(handlers: Handlers) -> None:
    server = RpcServer(SERVER, NullRecorder(), hello_error=lambda hello: "")
    server.serve({"echo": handlers.echo})
    with pytest.raises(LocalProtocolError):
        server.serve({}, {"echo": handlers.tell})
    with pytest.raises(LocalProtocolError):
        await server.run()


# The pool


class Dialler:
    """Counts attempts. They fail while `down` is set."""

    def __init__(self, address: str = "") -> None:
        self.attempts = 0
        self.down = True
        self._address = address

    async def __call__(self, address: str) -> Connection:
        self.attempts += 1
        await asyncio.sleep(0)
        if self.down:
            raise Unreachable(address, "refused")
        return await dial(self._address, CLIENT)


class Clock:
    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now


async def test_the_pool_shares_one_connection_and_one_dial(address: str) -> None:
    dialler = Dialler(address)
    dialler.down = False
    pool = Pool(CLIENT, dial_peer=dialler)
    async with running(pool):
        answers = await asyncio.gather(*(pool.call("peer", "echo", b"") for _ in range(20)))
        assert answers == [b"client:"] * 20
        assert dialler.attempts == 1


async def test_the_pause_grows_while_a_peer_is_down() -> None:
    dialler = Dialler()
    clock = Clock()
    pool = Pool(CLIENT, dial_peer=dialler, clock=clock, rng=random.Random(1))
    async with running(pool):
        for failures in range(1, 15):
            with pytest.raises(Unreachable, match="refused"):
                await pool.connect("peer")
            assert dialler.attempts == failures
            longest = min(40.0, 0.010 * 2 ** (failures - 1))
            pause = pool.retry_in("peer")
            assert longest / 2 <= pause <= longest
            with pytest.raises(Unreachable, match="next try in"):  # at once, without dialling
                await pool.connect("peer")
            assert dialler.attempts == failures
            clock.now += pause


async def test_the_longest_pause_can_be_configured() -> None:
    dialler = Dialler()
    clock = Clock()
    pool = Pool(CLIENT, RpcPoolSettings(backoff_max_s=0.5), dial_peer=dialler, clock=clock)
    async with running(pool):
        for _ in range(20):
            with pytest.raises(Unreachable, match="refused"):
                await pool.connect("peer")
            clock.now += pool.retry_in("peer")
        assert dialler.attempts == 20
        with pytest.raises(Unreachable, match="refused"):
            await pool.connect("peer")
        assert pool.retry_in("peer") <= 0.5


async def test_a_revived_peer_can_be_dialled_at_once(address: str) -> None:
    dialler = Dialler(address)
    pool = Pool(CLIENT, dial_peer=dialler, clock=Clock())
    async with running(pool), asyncio.TaskGroup() as group:
        with pytest.raises(Unreachable):
            await pool.connect("peer")
        assert pool.retry_in("peer") > 0
        dialler.down = False
        waiting = group.create_task(pool.ready("peer"))
        await asyncio.sleep(0)
        pool.revive("peer")
        await waiting
        assert await pool.call("peer", "echo", b"") == b"client:"


@pytest.mark.parametrize("sign_of_life", ["revived", "connected"])
async def test_the_pause_is_short_again_after_a_peer_was_up(
    address: str, sign_of_life: str
) -> None:
    dialler = Dialler(address)
    clock = Clock()
    pool = Pool(CLIENT, dial_peer=dialler, clock=clock)
    async with running(pool):
        for _ in range(10):
            with pytest.raises(Unreachable, match="refused"):
                await pool.connect("peer")
            clock.now += pool.retry_in("peer")
        if sign_of_life == "revived":
            pool.revive("peer")
        else:
            dialler.down = False
            connection = await pool.connect("peer")
            connection.opened_at -= 60
            connection.close()
            dialler.down = True
        with pytest.raises(Unreachable, match="refused"):
            await pool.connect("peer")
        assert 0 < pool.retry_in("peer") <= 0.010


async def test_a_peer_that_closes_at_once_gets_a_pause_too() -> None:
    async def drop(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        accepted.append(1)
        writer.transport.abort()

    accepted: list[int] = []
    server = await asyncio.start_server(drop, "127.0.0.1", 0)
    address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    pool = Pool(CLIENT, clock=Clock())
    async with running(pool):
        for _ in range(3):
            with pytest.raises(Unreachable):
                await pool.connect(address)
    assert len(accepted) == 1
    server.close()


async def test_a_very_short_connection_counts_as_a_failure(address: str) -> None:
    pool = Pool(CLIENT)
    async with running(pool):
        (await pool.connect(address)).close()
        with pytest.raises(Unreachable, match="next try in"):
            await pool.connect(address)


async def test_unused_connections_are_closed(handlers: Handlers) -> None:
    server, address = make_server(handlers)
    pool = Pool(CLIENT, RpcPoolSettings(ping_interval_s=0.01, idle_max_s=0.05))
    async with running(server, pool):
        connection = await pool.connect(address)
        await until(lambda: connection.has_ended, seconds=10)
        await until(lambda: server.connections == 0, seconds=10)


async def test_calls_wait_until_the_pool_runs_and_fail_once_it_has_ended(address: str) -> None:
    pool = Pool(CLIENT)
    async with asyncio.TaskGroup() as group:
        early = group.create_task(pool.call(address, "echo", b""))
        await asyncio.sleep(0)
        async with running(pool):
            assert await early == b"client:"
    with pytest.raises(Unreachable, match="stopping"):
        await pool.connect(address)


@pytest.mark.parametrize("is_cancelled_first", [True, False])
async def test_a_dial_that_is_cancelled_as_the_hello_arrives_closes_its_connection(
    address: str, monkeypatch: pytest.MonkeyPatch, is_cancelled_first: bool
) -> None:
    greeted: list[Connection] = []
    data_received = Connection.data_received

    def receive_and_cancel(connection: Connection, data: bytes) -> None:
        steps: list[Any] = [partial(data_received, connection, data), dialling.cancel]
        for step in reversed(steps) if is_cancelled_first else steps:
            step()
        greeted.append(connection)

    monkeypatch.setattr(Connection, "data_received", receive_and_cancel)
    async with asyncio.TaskGroup() as group:
        dialling = group.create_task(dial(address, CLIENT))
    with closing(greeted[0]) as connection:
        assert dialling.cancelled()
        assert connection.has_ended


async def test_a_stopping_pool_dials_no_peer() -> None:
    """Not even while its last tasks are ending."""
    begun = asyncio.Event()
    refused = 0

    async def connect(address: str) -> None:
        nonlocal refused
        with pytest.raises(Unreachable, match="stopping"):
            await pool.connect(address)
        refused += 1

    async def dial(address: str) -> NoReturn:
        begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            await connect("127.0.0.1:2")
        raise AssertionError("it is cancelled before")

    pool = Pool(CLIENT, dial_peer=dial)
    async with asyncio.TaskGroup() as group, running(pool):
        group.create_task(connect("127.0.0.1:1"))
        await begun.wait()
    assert refused == 2


async def test_a_forgotten_peer_still_answers_open_requests(
    address: str, handlers: Handlers
) -> None:
    pool = Pool(CLIENT, RpcPoolSettings(ping_interval_s=0.01))
    async with running(pool), asyncio.TaskGroup() as group:
        connection = await pool.connect(address)
        asking = group.create_task(pool.call(address, "wait", b"1"))
        await until(lambda: handlers.waiting == 1, seconds=10)
        pool.forget(address)
        handlers.release.set()
        assert await asking == b"1"
        await until(lambda: connection.has_ended, seconds=10)


async def test_forgetting_a_peer_closes_its_connection(address: str) -> None:
    pool = Pool(CLIENT)
    async with running(pool):
        connection = await pool.connect(address)
        pool.forget(address)
        assert connection.has_ended
        assert (await pool.connect(address)).is_open


@pytest.mark.parametrize(
    "address", ["127.0.0.1:1", "127.0.0.1:99999999", "nonsense", "127.0.0.1:x"]
)
async def test_an_address_without_a_server_is_unreachable(address: str) -> None:
    with pytest.raises(Unreachable):
        await dial(address, CLIENT)


# Memory limits for unidentified callers


@asynccontextmanager
async def part_of_a_request(address: str, size: int) -> AsyncIterator[asyncio.StreamWriter]:
    """Announce a longer request, and send only `size` bytes of it."""
    reader, writer = await asyncio.open_connection(*address.split(":"))
    stream = Stream(Side.DIALLER, CLIENT)
    writer.write(stream.data_to_send())
    while not stream.receive(await reader.read(100)):
        pass
    writer.write((size + 1000).to_bytes(4, "big") + bytes(size))
    try:
        yield writer
    finally:
        writer.close()
        with suppress(ConnectionError):
            await writer.wait_closed()


async def test_unfinished_requests_share_a_memory_limit(handlers: Handlers) -> None:
    """The host with the most unfinished bytes loses its largest request. Others succeed."""
    settings = RpcServerSettings(unfinished_bytes_max=10_000)
    server, address = make_server(handlers, settings=settings)
    async with running(server):
        async with AsyncExitStack() as stack:
            for _ in range(5):
                await stack.enter_async_context(part_of_a_request(address, 4000))
            await until(lambda: server.connections == 2, seconds=10)
            connection = await dial(address, CLIENT)
            assert await connection.call("echo", bytes(1500)) == b"client:" + bytes(1500)
            connection.close()
        await until(lambda: server.connections == 0, seconds=10)
        assert server.unfinished.held == 0


async def test_a_request_that_never_ends_times_out(
    handlers: Handlers, caplog: pytest.LogCaptureFixture
) -> None:
    """Even if a byte arrives now and then."""
    server, address = make_server(handlers, settings=RpcServerSettings(frame_timeout_s=0.3))
    async with running(server), part_of_a_request(address, 10) as writer:
        (session,) = server._sessions
        for _ in range(500):  # half of the missing bytes
            writer.write(b"\0")
            await asyncio.sleep(0.01)
            session.check()  # the server checks often only if a short stall counts as silence
            if "did not arrive in time" in caplog.text:
                break
        await until(lambda: not server.connections, seconds=10)
    assert "a request did not arrive in time" in caplog.text


async def test_a_caller_hears_the_server_while_a_large_request_arrives(handlers: Handlers) -> None:
    """Its own pings wait behind the request. On a slow network it would give up, each time."""
    settings = RpcServerSettings(limits=ConnectionLimits(request_bytes_max=4 << 20))
    server, address = make_server(handlers, settings=settings)
    async with running(server), asyncio.timeout(30), asyncio.TaskGroup() as group:
        reader, writer = await asyncio.open_connection(*address.split(":"))
        with closing(writer):
            stream = Stream(Side.DIALLER, CLIENT)
            writer.write(stream.data_to_send())
            while not stream.receive(await reader.read(100)):
                pass
            writer.write((4 << 20).to_bytes(4, "big") + bytes(3 << 20))
            heard = group.create_task(reader.read(100))
            while not heard.done():
                writer.write(b"\0")
                await asyncio.wait([heard], timeout=0.01)
            stream.receive(heard.result())
            assert stream.data_to_send(), "the answer to a ping"


def waits(method: str, body: bytes) -> tuple[Priority, str]:
    return Priority.BLOCKING if method == "wait" else Priority.NORMAL, method


async def test_blocking_reads_of_one_agent_leave_room_for_all_others(handlers: Handlers) -> None:
    server, address = make_server(handlers, classify=waits)
    async with running(server), AsyncExitStack() as stack:
        group = await stack.enter_async_context(asyncio.TaskGroup())
        greedy, other = [stack.enter_context(closing(await dial(address, CLIENT))) for _ in "ab"]
        watching = group.create_task(outcome_of(other.call("wait", b"old")))
        flood = [
            group.create_task(outcome_of(greedy.call("wait", bytes(1_000_000)))) for _ in range(113)
        ]
        await until(
            lambda: sum(task.done() for task in flood) + handlers.waiting == 114, seconds=10
        )
        assert 1 < handlers.waiting < 40
        for connection in (other, greedy):
            assert await connection.call("echo", bytes(1_000_000))
        handlers.release.set()
        assert await watching == b"old"
        outcomes = await asyncio.gather(*flood)
        assert {type(each) for each in outcomes} == {bytes, Overloaded}
        assert server.calls.blocking.held == 0


async def test_a_known_server_has_a_reserve(
    handlers: Handlers, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its forwarded reads stay, although it has more of them than any other caller."""

    async def identify(hello: Hello, host: str) -> str:
        return ""

    monkeypatch.setattr(call_budget, "BLOCKING_MAX", 4)
    settings = RpcServerSettings(connections_per_address_max=11)
    server, address = make_server(handlers, classify=waits, identify=identify, settings=settings)
    async with running(server), AsyncExitStack() as stack:
        group = await stack.enter_async_context(asyncio.TaskGroup())

        async def connected(hello: Hello) -> Connection:
            return stack.enter_context(closing(await dial(address, hello)))

        agents = [await connected(CLIENT) for _ in range(11)]
        follower = await connected(Hello("dc1", "follower", "id-1"))
        await connected(Hello("dc1", "follower", "id-1", nonce="raft"))
        forwarded = [group.create_task(outcome_of(follower.call("wait", b"f"))) for _ in range(4)]
        flood = [group.create_task(outcome_of(agent.call("wait", b""))) for agent in agents[1:]]
        await until(lambda: sum(task.done() for task in flood) == 2, seconds=10)
        handlers.release.set()
        assert await asyncio.gather(*forwarded) == [b"f"] * 4
        assert agents[0].has_ended


async def test_a_caller_that_reads_no_answers_loses_its_connection(handlers: Handlers) -> None:
    server, address = make_server(handlers, settings=RpcServerSettings(unsent_bytes_max=4 << 20))
    async with running(server), asyncio.TaskGroup() as group:
        with closing(await dial(address, CLIENT)) as deaf:
            assert deaf._transport is not None
            deaf._transport.pause_reading()
            for _ in range(40):
                group.create_task(outcome_of(deaf.call("big", b"1000000")))
            await until(lambda: server.connections == 0, seconds=10)
        assert server.unsent.held == 0


def test_a_request_has_room_for_the_largest_command() -> None:
    """And for the largest message that Raft sends to its peers."""
    raft = RaftConfig(id="a")
    largest = max(raft.max_entry_bytes, raft.max_append_bytes, RaftSettings().snapshot_chunk_bytes)
    assert ConnectionLimits().request_bytes_max > largest + (64 << 10)


def framed(frame: AnyFrame) -> bytes:
    raw = msgspec.msgpack.encode(frame)
    return len(raw).to_bytes(4) + raw


@pytest.mark.parametrize(
    "frame", [Pong(1), RpcPing(1), Cancel(1), RpcNotice("", b""), Goodbye("")], ids=repr
)
@pytest.mark.parametrize(("connections", "frames"), [(2, 10_000), (50, 400)])
async def test_floods_of_frames_take_turns_and_lose_nothing(
    address: str, handlers: Handlers, frame: AnyFrame, connections: int, frames: int
) -> None:
    flood = framed(RpcRequest(1, "wait", b"")) + framed(frame) * frames
    host, port = address.split(":")
    async with AsyncExitStack() as stack:
        writers = []
        for _ in range(connections):
            reader, writer = await asyncio.open_connection(host, port)
            writers.append(stack.enter_context(closing(writer)))
            writer.write(PREFACE + framed(CLIENT))
            await reader.read(1)
        with calls_per_iteration() as calls:
            for writer in writers:
                writer.write(flood + framed(RpcNotice("tell", b"last")))
            await until(lambda: len(handlers.told) == connections, seconds=60)
    assert max(calls) < 75_000


async def test_a_verified_server_does_not_wait_for_a_time_slice(handlers: Handlers) -> None:
    async def identify(hello: Hello, host: str) -> str:
        return ""

    server, address = make_server(handlers, identify=identify)
    async with running(server):
        peer = await dial(address, Hello("dc1", "peer", "id-1", nonce="raft"))
        with closing(peer), patch.object(server, "input_slices", Mock()):  # no slice ever comes
            assert await asyncio.wait_for(peer.call("echo", b"a"), 30) == b"peer:a"
