"""TLS handshakes wait for their turn, on the HTTPS port and on the server port."""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from registry.agent.process.listen_sockets import ListenAddress
from registry.agent.roles.settings import network_settings
from registry.http.server import HttpServer
from registry.rpc.encryption.tls_layer import TlsLayer
from registry.rpc.server import RpcServer
from registry.rpc.stream import Hello
from registry.runtime.fairness import fair_queue
from registry.runtime.pacing import input_slices
from registry.testing.api_server import make_facade
from registry.values.telemetry.recorder import NullRecorder
from support.access.authorities import FileAuthority
from support.access.secure_agents import config_of, security_of
from support.platforms.linux import needs_loopback_addresses

_CLIENT = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
_CLIENT.check_hostname = False
CLIENT_HELLO = TlsLayer(_CLIENT).send(b"")
OPENING_MAX = 70

Arrive = Callable[[int, int], list[socket.socket]]


@pytest.fixture(params=["https", "server"])
async def arrive(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Arrive]:
    """Begins handshakes from a numbered address, before the port accepts any."""
    limits = {
        "http_max_conns_per_client": OPENING_MAX - 64,
        "rpc_max_conns_per_client": OPENING_MAX,
    }
    keys = FileAuthority(tmp_path).issue() | {"server": True, "limits": limits}

    def begin(host: int) -> socket.socket:
        client = socket.create_connection(("127.0.0.1", port), 30, (f"127.0.0.{host}", 0))
        client.sendall(CLIENT_HELLO)
        client.setblocking(False)
        return stack.enter_context(client)

    async with asyncio.TaskGroup() as tasks, AsyncExitStack() as stack:
        if request.param == "https":
            address = ListenAddress("127.0.0.1", 0, tls=True)
            https = HttpServer(make_facade(config=config_of(keys)), listeners=[address])
            await https.start()
            stack.push_async_callback(https.stop)
            port = https.port
        else:
            settings = network_settings(config_of(keys), "id", security_of(keys)).rpc
            rpc = RpcServer(Hello("dc1", "a"), NullRecorder(), hello_error=str, settings=settings)
            port = rpc.bind("127.0.0.1", 0)
            stack.callback(tasks.create_task(rpc.run()).cancel)
        yield lambda host, count: [begin(host) for _ in range(count)]


@pytest.fixture
def begun(monkeypatch: pytest.MonkeyPatch) -> list[None]:
    """An item for each handshake of the port. Each takes 0.1 s on the clock of the queue."""
    begun = list[None]()
    wrap = ssl.SSLContext.wrap_bio

    def count(*arguments: Any, **options: Any) -> ssl.SSLObject:
        begun.append(None)
        return wrap(*arguments, **options)

    monkeypatch.setattr(ssl.SSLContext, "wrap_bio", count)
    monkeypatch.setattr(fair_queue, "time", SimpleNamespace(monotonic=lambda: len(begun) / 10))
    # On a busy machine, real time would end the port's slice, and so delay that clock.
    monkeypatch.setattr(input_slices, "SLICE_S", 60)
    return begun


async def is_answered(client: socket.socket) -> bool:
    try:
        async with asyncio.timeout(30):
            return await asyncio.get_running_loop().sock_recv(client, 1) == b"\x16"
    except ConnectionResetError:
        return False


@needs_loopback_addresses
async def test_addresses_take_turns_with_few_in_an_iteration(
    arrive: Arrive, begun: list[None]
) -> None:
    arrive(1, 40)
    async with asyncio.TaskGroup() as tasks:
        answer = tasks.create_task(is_answered(*arrive(2, 1)))
        counts = [0]
        while not answer.done():
            await asyncio.sleep(0)
            counts.append(len(begun))
    assert answer.result()
    assert len(begun) < 20
    assert max(after - before for before, after in pairwise(counts)) <= 4


@pytest.mark.parametrize("was_accepted", [False, True])
async def test_no_handshake_for_a_client_that_has_left(
    arrive: Arrive, begun: list[None], was_accepted: bool
) -> None:
    *clients, last = arrive(1, 41)
    assert not was_accepted or await is_answered(clients[0])
    for client in clients[20:]:
        client.close()
    assert await is_answered(last)
    assert len(begun) == 21


async def test_a_flood_does_not_displace_its_own_handshakes(arrive: Arrive) -> None:
    first, *_, last = arrive(1, OPENING_MAX + 1)
    assert await is_answered(first)
    assert not await is_answered(last)


@pytest.mark.usefixtures("begun")
@pytest.mark.parametrize("is_patient", [False, True])
async def test_a_growing_queue_refuses_only_after_a_client_gave_up(
    arrive: Arrive, monkeypatch: pytest.MonkeyPatch, is_patient: bool
) -> None:
    monkeypatch.setattr(fair_queue, "EXCESS_MAX", 8)
    clients = []
    for step in range(OPENING_MAX // 4):
        clients += arrive(1, 4)
        if step == 8 and not is_patient:
            clients.pop(24).close()
        await asyncio.sleep(0)
    assert all([await is_answered(each) for each in clients]) == is_patient
