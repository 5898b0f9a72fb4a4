"""DNS over real sockets: UDP, TCP, recursors and errors."""

import asyncio
import logging
import os
import random
import socket
import struct
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager
from typing import Any
from unittest.mock import AsyncMock, Mock

import dns.asyncquery
import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.rrset
import msgspec
import pytest
from dns.rcode import Rcode

from registry.agent.facade import AgentFacade
from registry.agent.process.listen_sockets import ListenAddress
from registry.agent.telemetry.metrics import Metrics
from registry.agent.views.local import LocalViews
from registry.config.values import AgentConfig, DnsConfig, Ports
from registry.errors import ConfigError, NoLeader, WaitedTooLong
from registry.features.dns import answerer as answerer_module
from registry.features.dns import server
from registry.features.dns.messages import read_question
from registry.features.dns.server import DnsServer, open_socket
from registry.runtime.fairness.priority import Priority
from registry.runtime.pacing.admission import running_lanes
from registry.state.base import Query, ReadOptions, ReadResult
from registry.state.catalog.commands import Register
from registry.testing.api_server import make_facade
from registry.testing.consensus import InstantBackend
from registry.values.catalog import Service
from registry.values.telemetry.recorder import NullRecorder
from support.agents.servers import LocalCluster
from support.platforms.linux import needs_loopback_addresses
from support.timing.work import calls_per_iteration

HOST = "127.0.0.1"
WEB = "web.service.consul."


async def backend_with(count: int = 3) -> InstantBackend:
    backend = InstantBackend()
    for number in range(count):
        service = Service(id="web", name="web", port=80, meta={"number": str(number)})
        address = f"10.0.{number // 250}.{number % 250}"
        await backend.write(Register(node=f"n{number}", address=address, service=service))
    return backend


@asynccontextmanager
async def serving(facade: AgentFacade, address: str = HOST) -> AsyncIterator[DnsServer]:
    started = DnsServer(facade, listeners=[ListenAddress(address)])
    await started.start()
    try:
        async with asyncio.TaskGroup() as group:
            task = group.create_task(started.run())
            yield started
            task.cancel()
    finally:
        await started.stop()


async def ask(
    port: int, name: str = WEB, rdtype: str = "A", *, over_tcp: bool = False, **more: Any
) -> dns.message.Message:
    query = dns.message.make_query(name, rdtype, use_edns=more.pop("use_edns", False), **more)
    send = dns.asyncquery.tcp if over_tcp else dns.asyncquery.udp
    return await send(query, HOST, timeout=5, port=port)


@pytest.fixture(params=[False, True], ids=["udp", "tcp"])
def over_tcp(request: pytest.FixtureRequest) -> bool:
    return bool(request.param)


async def test_an_agent_knows_its_own_node_before_its_first_sync() -> None:
    backend = InstantBackend()
    synced = list[str]()

    async def sync() -> None:
        synced.append(facade.node_name)
        await backend.write(Register(node=facade.node_name, address="10.0.0.7"))

    facade = make_facade(backend=backend, sync_local=sync)
    async with serving(facade) as running:
        assert (await ask(running.port, "other.node.consul.")).rcode() == Rcode.NXDOMAIN
        for _ in range(2):
            (found,) = (await ask(running.port, f"{facade.node_name.upper()}.node.consul.")).answer
            assert found.to_text().endswith("IN A 10.0.0.7")
    assert len(synced) == 1


async def test_a_question_is_answered(over_tcp: bool, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, "registry.agent.dns")
    facade = make_facade(backend=await backend_with())
    async with serving(facade) as running:
        answer = await ask(running.port, over_tcp=over_tcp)
        assert sorted(answer.answer[0].to_text().split()[4::5]) == [f"10.0.0.{n}" for n in range(3)]
        pointer = await ask(running.port, "1.0.0.10.in-addr.arpa.", "PTR", over_tcp=over_tcp)
        assert "n1.node.dc1.consul." in pointer.answer[0].to_text()
    lines = [record.getMessage() for record in caplog.records]
    (line,) = [line for line in lines if f"name={WEB} type=A class=IN latency=" in line]
    assert line.endswith(f"client_network={'tcp' if over_tcp else 'udp'}")
    _, _, samples = facade.metrics.cumulative()
    counts = {series[0]: found.count for series, found in samples.items() if "dns" in series[0]}
    assert counts == {"consul.dns.domain_query": 1, "consul.dns.ptr_query": 1}


async def test_pipelined_questions_are_answered_in_order() -> None:
    async with serving(make_facade(backend=await backend_with())) as running:
        reader, writer = await asyncio.open_connection(HOST, running.port)
        for number in range(5):
            packet = dns.message.make_query(WEB, "A", id=number).to_wire(prepend_length=True)
            writer.write(packet)
        for number in range(5):
            size = int.from_bytes(await reader.readexactly(2))
            assert dns.message.from_wire(await reader.readexactly(size)).id == number
        writer.close()
        await writer.wait_closed()


async def test_tcp_responses_have_more_records() -> None:
    async with serving(make_facade(backend=await backend_with(600))) as running:
        assert len((await ask(running.port)).answer[0]) == 3
        assert len((await ask(running.port, over_tcp=True)).answer[0]) == 600
        sized = await ask(running.port, use_edns=0, payload=1232)
        assert 60 < len(sized.answer[0]) < 80


async def test_invalid_packets_do_no_harm(caplog: pytest.LogCaptureFixture) -> None:
    rng = random.Random(7)
    async with serving(make_facade(backend=await backend_with())) as running:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            good = dns.message.make_query(WEB, "SRV", use_edns=0).to_wire()
            for number in range(400):
                packet = bytearray(good if number % 2 else os.urandom(rng.randrange(100)))
                for _ in range(3 if packet else 0):
                    packet[rng.randrange(len(packet))] = rng.randrange(256)
                client.sendto(packet, (HOST, running.port))
                await asyncio.sleep(0)  # keeps the kernel's buffer from overflowing
        for head in (b"", b"\0", b"\0\5abc", b"\xff\xffabc", b"\0\0"):
            reader, writer = await asyncio.open_connection(HOST, running.port)
            writer.write(head)
            writer.close()
            await writer.wait_closed()
            del reader
        assert (await ask(running.port)).rcode() == Rcode.NOERROR
        assert (await ask(running.port, over_tcp=True)).rcode() == Rcode.NOERROR
    assert "Traceback" not in caplog.text


async def test_other_classes_and_edns_versions_are_rejected() -> None:
    async with serving(make_facade(backend=await backend_with())) as running:
        chaos = await ask(running.port, rdclass="CH")
        assert chaos.rcode() == Rcode.REFUSED
        newer = await ask(running.port, use_edns=1)
        assert newer.rcode() == Rcode.BADVERS


# Over TCP


async def test_a_silent_connection_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "IDLE_S", 0.1)
    async with serving(make_facade(backend=await backend_with())) as running:
        reader, writer = await asyncio.open_connection(HOST, running.port)
        async with asyncio.timeout(5):
            assert await reader.read() == b""
        writer.close()
        await writer.wait_closed()


async def test_a_new_connection_displaces_the_oldest(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "CONNECTIONS_MAX", 2)
    async with serving(make_facade(backend=await backend_with())) as running:
        held = [await asyncio.open_connection(HOST, running.port) for _ in range(3)]
        async with asyncio.timeout(5):
            assert await held[0][0].read() == b""
        await ask(running.port, over_tcp=True)
        for _, writer in held:
            writer.close()
            await writer.wait_closed()


async def test_a_client_that_does_not_read_is_disconnected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(server, "IDLE_S", 0.3)
    async with serving(make_facade(backend=await backend_with(800))) as running:
        # With its usual buffers, the kernel accepts megabytes of responses.
        running._accepting[0].setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        client = socket.socket()
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        client.connect((HOST, running.port))
        reader, writer = await asyncio.open_connection(sock=client, limit=1024)
        packet = dns.message.make_query(WEB, "SRV").to_wire(prepend_length=True)

        async def ask_on() -> None:
            while True:
                writer.write(packet * 50)
                await writer.drain()
                await asyncio.sleep(0)

        async with asyncio.timeout(20):
            with pytest.raises(OSError):  # noqa: PT011 - reset or broken pipe
                await ask_on()
        del reader


# Ports


async def test_a_port_in_use_is_reported() -> None:
    async with serving(make_facade(backend=await backend_with())) as running:
        taken = ListenAddress(HOST, running.port)
        for kind, name in ((socket.SOCK_STREAM, "TCP"), (socket.SOCK_DGRAM, "UDP")):
            with pytest.raises(ConfigError) as caught:
                open_socket(taken, kind)
            assert str(caught.value) == (
                f"ports.dns: cannot listen on {HOST}:{running.port} ({name}): "
                "the port is taken; stop the other program or choose another port"
            )
        second = DnsServer(make_facade(), listeners=[ListenAddress(HOST), taken])
        with pytest.raises(ConfigError):
            await second.start()
        open_socket(ListenAddress(*second.addresses[0]), socket.SOCK_DGRAM).close()  # free again


@pytest.mark.parametrize(
    ("ports", "addresses"),
    [(Ports(), [ListenAddress("127.0.0.1", 8600)]), (Ports(dns=-1), []), (Ports(dns=0), [])],
    ids=["usual", "off", "zero"],
)
def test_configured_listeners(ports: Ports, addresses: list[ListenAddress]) -> None:
    config = AgentConfig(ports=ports)
    assert DnsServer(make_facade(config=config)).listeners == addresses


async def test_ipv6() -> None:
    try:
        open_socket(ListenAddress("::1"), socket.SOCK_DGRAM).close()
    except ConfigError:
        pytest.skip("no IPv6 here")
    async with serving(make_facade(backend=await backend_with()), "::1") as running:
        query = dns.message.make_query(WEB, "A")
        answer = await dns.asyncquery.udp(query, "::1", timeout=5, port=running.port)
        assert answer.rcode() == Rcode.NOERROR


@needs_loopback_addresses
@pytest.mark.parametrize("address", ["0.0.0.0", "::"])
@pytest.mark.parametrize("over_tcp", [False, True], ids=["udp", "tcp"])
async def test_an_answer_comes_from_the_address_of_the_question(
    address: str, over_tcp: bool, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "registry.agent.dns")
    try:
        open_socket(ListenAddress(address), socket.SOCK_DGRAM).close()
    except ConfigError, OSError:
        pytest.skip("no IPv6 here")
    async with serving(make_facade(backend=await backend_with()), address) as running:
        hosts = ["127.0.0.1", "127.1.2.3", *(["::1"] if address == "::" else [])]
        for host in hosts:
            query = dns.message.make_query(WEB, "A")
            send = dns.asyncquery.tcp if over_tcp else dns.asyncquery.udp
            answer = await send(query, host, timeout=5, port=running.port)
            assert answer.rcode() == Rcode.NOERROR
    assert " client=127.0.0.1:" in caplog.text
    assert "ffff" not in caplog.text


# Reads


class ScriptedBackend(InstantBackend):
    """A backend that calls a function instead of reading."""

    def __init__(self, act: Callable[[], Any]) -> None:
        super().__init__()
        self.act = act
        self.options: list[ReadOptions] = []
        self._changed = asyncio.Condition()

    async def read(self, query: Query, options: ReadOptions, token: str = "") -> ReadResult:
        self.options.append(options)
        async with self._changed:
            self._changed.notify_all()
        result: ReadResult = self.act()
        if asyncio.iscoroutine(result):
            await result
        return result

    async def asked(self, count: int) -> None:
        """Wait until this many reads have started."""
        async with self._changed:
            await self._changed.wait_for(lambda: len(self.options) >= count)


def raises(error: Exception) -> Callable[[], Any]:
    def act() -> Any:
        raise error

    return act


@pytest.mark.parametrize("error", [NoLeader(), LookupError("a bug")], ids=["leader", "bug"])
async def test_a_failed_read_is_servfail(
    error: Exception, caplog: pytest.LogCaptureFixture
) -> None:
    async with serving(make_facade(backend=ScriptedBackend(raises(error)))) as running:
        answer = await ask(running.port)
        assert answer.rcode() == Rcode.SERVFAIL
        assert not answer.answer
        await ask(running.port)
    errors = [each for each in caplog.records if each.levelno == logging.ERROR]
    assert len(errors) == (1 if isinstance(error, NoLeader) else 2)
    assert ("No cluster leader" in caplog.text) or ("a bug" in caplog.text)


async def test_a_read_that_times_out_is_servfail(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(answerer_module, "LIMIT_S", 0.05)
    hanging = ScriptedBackend(lambda: asyncio.sleep(3600))
    async with serving(make_facade(backend=hanging)) as running:
        assert (await ask(running.port)).rcode() == Rcode.SERVFAIL


@pytest.mark.parametrize("stale", [True, False])
async def test_how_old_an_answer_may_be(stale: bool) -> None:
    metrics = Metrics(prefix="consul", host="")
    old = ReadResult(index=1, value=[], mode="stale", last_contact_ms=6000)
    backend = ScriptedBackend(lambda: old)
    config = AgentConfig(dns_config=DnsConfig(allow_stale=stale, max_stale_ns=7_000_000_000))
    async with serving(make_facade(backend=backend, config=config, metrics=metrics)) as running:
        await ask(running.port)
    (options,) = set(backend.options)
    expected = ReadOptions(mode="stale", max_stale_ms=7000) if stale else ReadOptions()
    assert options == expected
    _, counters, _ = metrics.cumulative()
    assert "consul.dns.stale_queries" in {series[0] for series in counters}


async def test_the_number_of_pending_questions_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "QUESTIONS_MAX", 5)
    release = asyncio.Event()
    backend = ScriptedBackend(release.wait)
    async with serving(make_facade(backend=backend)) as running:
        packet = dns.message.make_query(WEB, "A").to_wire()
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            for _ in range(20):
                client.sendto(packet, (HOST, running.port))
            async with asyncio.timeout(5):
                await backend.asked(5)
        assert len(backend.options) == 5
        release.set()


async def test_a_lookup_may_be_refused_before_its_read(
    monkeypatch: pytest.MonkeyPatch, over_tcp: bool
) -> None:
    lanes = running_lanes()
    wait_for_slice = AsyncMock(side_effect=WaitedTooLong)
    monkeypatch.setattr(lanes[Priority.NORMAL], "wait_for_slice", wait_for_slice)
    backend = ScriptedBackend(lambda: ReadResult(index=1, value=[]))
    async with serving(make_facade(backend=backend)) as running:
        assert (await ask(running.port, over_tcp=over_tcp)).rcode() == Rcode.SERVFAIL
    assert not backend.options
    assert not lanes[Priority.NORMAL]._open


async def test_a_reload_changes_the_answers() -> None:
    facade = make_facade(backend=await backend_with())
    async with serving(facade) as running:
        assert (await ask(running.port)).answer[0].ttl == 0
        given = DnsConfig(service_ttl_ns={"web": 9_000_000_000}, udp_answer_limit=1)
        facade.config = msgspec.structs.replace(facade.config, dns_config=given)
        running.configure(facade)
        (answer,) = (await ask(running.port)).answer
        assert (answer.ttl, len(answer)) == (9, 1)


async def test_an_invalid_domain() -> None:
    with pytest.raises(ConfigError, match=r'domain: "a\.\.b" is not a domain name'):
        await DnsServer(make_facade(config=AgentConfig(domain="a..b"))).start()


# Recursors


class Upstream(asyncio.DatagramProtocol):
    """A name server that knows one external name, or only returns an error code."""

    def __init__(self, rcode: Rcode = Rcode.NOERROR) -> None:
        self.rcode = rcode
        self.asked: list[dns.message.Message] = []

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def datagram_received(self, data: bytes, addr: Any) -> None:
        query = dns.message.from_wire(data)
        self.asked.append(query)
        answer = dns.message.make_response(query)
        answer.set_rcode(self.rcode)
        name = query.question[0].name
        if name == dns.name.from_text("host.example.com") and self.rcode == Rcode.NOERROR:
            answer.answer.append(dns.rrset.from_text(name, 30, "IN", "A", "192.0.2.1"))
        self._transport.sendto(answer.to_wire(), addr)


@asynccontextmanager
async def upstream(rcode: Rcode = Rcode.NOERROR) -> AsyncIterator[tuple[Upstream, str]]:
    loop = asyncio.get_running_loop()
    transport, protocol = await loop.create_datagram_endpoint(
        lambda: Upstream(rcode), local_addr=(HOST, 0)
    )
    yield protocol, f"{HOST}:{transport.get_extra_info('sockname')[1]}"
    transport.close()


def recursing(*recursors: str) -> AgentConfig:
    given = DnsConfig(recursor_timeout_ns=200_000_000)
    return AgentConfig(recursors=recursors, dns_config=given)


async def test_recursors_are_tried_in_order() -> None:
    async with upstream(Rcode.REFUSED) as (first, one), upstream() as (second, two):
        config = recursing(one, two)
        async with serving(make_facade(config=config)) as running:
            query = dns.message.make_query("Host.example.com", "A", use_edns=0, payload=1400)
            answer = await dns.asyncquery.udp(query, HOST, timeout=5, port=running.port)
        assert answer.answer[0].to_text() == "Host.example.com. 30 IN A 192.0.2.1"
        assert answer.id == query.id
        assert answer.flags & dns.flags.RA
        assert [len(first.asked), len(second.asked)] == [1, 1]
        assert second.asked[0].id != query.id
        assert second.asked[0].payload == 1400


async def test_the_random_strategy_asks_each_recursor_first_at_times() -> None:
    async with upstream() as (first, one), upstream() as (second, two):
        config = AgentConfig(recursors=(one, two), dns_config=DnsConfig(recursor_strategy="random"))
        async with serving(make_facade(config=config)) as running:
            for _ in range(40):  # one of 2**39 runs asks only one of them
                query = dns.message.make_query("host.example.com", "A")
                await dns.asyncquery.udp(query, HOST, timeout=30, port=running.port)
        assert first.asked
        assert second.asked


@pytest.mark.parametrize("rcode", [Rcode.SERVFAIL, Rcode.REFUSED])
async def test_all_recursors_fail(rcode: Rcode) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as silent:
        silent.bind((HOST, 0))
        nobody = f"{HOST}:{silent.getsockname()[1]}"
        async with upstream(rcode) as (_, refusing):
            config = recursing(nobody, refusing, "no.such.host.invalid:53")
            async with serving(make_facade(config=config)) as running:
                answer = await ask(running.port, "host.example.com")
    assert answer.rcode() == Rcode.SERVFAIL
    assert not answer.flags & dns.flags.AA
    assert answer.flags & dns.flags.RA


async def test_a_recursor_whose_name_is_not_resolved_in_time_is_skipped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    loop = asyncio.get_running_loop()
    resolve = loop.getaddrinfo

    async def getaddrinfo(host: str, *rest: Any, **options: Any) -> Any:
        if host == "slow.example.com":
            await asyncio.Event().wait()
        return await resolve(host, *rest, **options)

    monkeypatch.setattr(loop, "getaddrinfo", getaddrinfo)
    async with upstream() as (_, address):
        config = recursing("slow.example.com:53", address)
        async with serving(make_facade(config=config)) as running:
            assert (await ask(running.port, "host.example.com")).answer


async def test_without_recursors() -> None:
    async with serving(make_facade()) as running:
        answer = await ask(running.port, "host.example.com")
    assert answer.rcode() == Rcode.SERVFAIL
    assert not answer.flags & (dns.flags.AA | dns.flags.RA)


async def test_nxdomain_from_a_recursor_is_final() -> None:
    async with upstream(Rcode.NXDOMAIN) as (_, one), upstream() as (second, two):
        async with serving(make_facade(config=recursing(one, two))) as running:
            answer = await ask(running.port, "none.example.com")
        assert answer.rcode() == Rcode.NXDOMAIN
        assert second.asked == []


async def test_an_alias_is_resolved_by_a_recursor() -> None:
    backend = InstantBackend()
    await backend.write(Register(node="far", address="host.example.com"))
    async with upstream() as (_, address):
        config = recursing(address)
        async with serving(make_facade(backend=backend, config=config)) as running:
            answer = await ask(running.port, "far.node.consul")
    assert [each.to_text() for each in answer.answer] == [
        "far.node.consul. 0 IN CNAME host.example.com.",
        "host.example.com. 30 IN A 192.0.2.1",
    ]


def response_to(query: bytes, records: list[bytes]) -> bytes:
    """Return a response with these encoded answers."""
    question = query[12 : query.index(b"\0", 12) + 5]
    return (
        query[:2] + struct.pack("!5H", 0x8180, 1, len(records), 0, 0) + question + b"".join(records)
    )


def addresses(count: int) -> list[bytes]:
    return [struct.pack("!HHHIHI", 0xC00C, 1, 1, 5, 4, number) for number in range(count)]


@asynccontextmanager
async def scripted_recursor(respond: Callable[[bytes], list[bytes]]) -> AsyncIterator[AgentConfig]:
    """Serve UDP and TCP with the packets that `respond` returns. Yield an agent's settings."""
    loop = asyncio.get_running_loop()

    def on_datagram() -> None:
        query, client = datagrams.recvfrom(4096)
        for packet in respond(query):
            datagrams.sendto(packet, client)

    async def on_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        query = await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
        writer.writelines(len(each).to_bytes(2) + each for each in respond(query))
        writer.close()

    async with await asyncio.start_server(on_connection, HOST, 0) as listener:
        port = listener.sockets[0].getsockname()[1]
        with open_socket(ListenAddress(HOST, port), socket.SOCK_DGRAM) as datagrams:
            loop.add_reader(datagrams, on_datagram)
            try:
                yield AgentConfig(recursors=(f"{HOST}:{port}",))
            finally:
                loop.remove_reader(datagrams)


async def test_forwarding_decodes_no_records(
    over_tcp: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A caller chooses the records of both messages, and decoding them can take seconds."""
    decode = Mock(wraps=dns.message.from_wire)
    monkeypatch.setattr(dns.message, "from_wire", decode)
    records = addresses(4000 if over_tcp else 20)
    packet = dns.message.make_query("host.example.com", "A").to_wire()
    async with scripted_recursor(lambda query: [response_to(query, records)]) as config:
        answerer = answerer_module.Answerer(make_facade(config=config))
        response = await answerer.look_up(read_question(packet, (HOST, 1), over_tcp=over_tcp))
    assert response == response_to(packet, records)
    assert not decode.called


@pytest.mark.parametrize(("count", "is_whole"), [(250, True), (260, False), (600, False)])
async def test_a_forwarded_datagram_has_at_most_4096_bytes(count: int, is_whole: bool) -> None:
    recursor = scripted_recursor(lambda query: [response_to(query, addresses(count))])
    async with recursor as config, serving(make_facade(config=config)) as running:
        answer = await ask(running.port, "host.example.com", use_edns=0, payload=65000)
    assert sum(map(len, answer.answer)) == (count if is_whole else 0)
    assert bool(answer.flags & dns.flags.TC) is not is_whole


def answering_with(*lines: str) -> Callable[[bytes], list[bytes]]:
    """Respond with the records `OWNER TYPE DATA`, or with NXDOMAIN if there are none."""

    def respond(query: bytes) -> list[bytes]:
        response = dns.message.make_response(dns.message.from_wire(query))
        for owner, rdtype, data in map(str.split, lines):
            response.answer.append(dns.rrset.from_text(owner, 30, "IN", rdtype, data))
        if not lines:
            response.set_rcode(Rcode.NXDOMAIN)
            response.authority.append(dns.rrset.from_text(".", 30, "IN", "SOA", ". . 1 1 1 1 30"))
        return [response.to_wire()]

    return respond


@pytest.mark.parametrize(
    "read", [raises(NoLeader()), lambda: asyncio.sleep(3600)], ids=["failing", "silent"]
)
async def test_recursors_answer_a_reverse_lookup_without_servers(
    read: Callable[[], Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(answerer_module, "LIMIT_S", 3600)
    name = "1.2.0.192.in-addr.arpa."
    async with (
        scripted_recursor(answering_with(f"{name} PTR host.example.")) as config,
        serving(make_facade(backend=ScriptedBackend(read), config=config)) as running,
    ):
        answer = await ask(running.port, name, "PTR")
    assert [each.to_text() for each in answer.answer] == [f"{name} 30 IN PTR host.example."]


@pytest.mark.parametrize(
    ("name", "rdtype"),
    [("1.0.0.10", "PTR"), ("1.0.0.10", "ANY"), ("0.10", "PTR"), ("0.10", "NS")],
)
async def test_a_reverse_name_is_denied_only_during_the_outage(
    name: str, rdtype: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(answerer_module, "FALLBACK_S", 3600)
    backend = await backend_with()
    name += ".in-addr.arpa."
    async with (
        scripted_recursor(answering_with()) as config,
        serving(make_facade(backend=backend, config=config)) as running,
        serving(make_facade(backend=backend)) as without_recursors,
    ):
        with monkeypatch.context() as outage:
            outage.setattr(backend, "read", AsyncMock(side_effect=NoLeader()))
            denial = await ask(running.port, name, rdtype)
            assert (denial.rcode(), denial.authority) == (Rcode.NXDOMAIN, [])
            assert (await ask(without_recursors.port, name, rdtype)).rcode() == Rcode.SERVFAIL
        assert (await ask(running.port, name, rdtype)).rcode() == Rcode.NOERROR
        assert (await ask(running.port, "1.2.0.192.in-addr.arpa.", rdtype)).authority


@asynccontextmanager
async def behind_aliases(count: int, **settings: Any) -> AsyncIterator[int]:
    """Serve `web` on the node `far`, whose host name is `count` CNAMEs from eight addresses."""
    lines = [f"h{at}.example. CNAME h{at + 1}.example." for at in range(count)]
    lines += [f"h{count}.example. A 192.0.2.{at}" for at in range(8)]
    backend = InstantBackend()
    service = Service(id="web", name="web", port=80)
    await backend.write(Register(node="far", address="h0.example", service=service))
    async with scripted_recursor(answering_with(*lines)) as config:
        config = msgspec.structs.replace(config, dns_config=DnsConfig(**settings))
        async with serving(make_facade(backend=backend, config=config)) as running:
            yield running.port


def types_of(section: list[dns.rrset.RRset]) -> list[str]:
    return [each.rdtype.name for each in section for _ in each]


@pytest.mark.parametrize(("aliases", "limit"), [(0, 1), (2, 3), (6, 3)])
async def test_record_limits_do_not_count_aliases(aliases: int, limit: int) -> None:
    async with behind_aliases(aliases, udp_answer_limit=limit) as port:
        chain = ["CNAME"] * aliases
        for name, count in ((WEB, limit), ("far.node.consul.", 8)):
            answer = await ask(port, name)
            assert types_of(answer.answer) == ["CNAME", *chain] + ["A"] * count
            assert not answer.flags & dns.flags.TC
        assert types_of((await ask(port, WEB, "SRV")).additional) == chain + ["A"] * limit


async def test_a_chain_of_aliases_that_does_not_fit_sets_tc() -> None:
    async with behind_aliases(14) as port:
        assert (await ask(port)).flags & dns.flags.TC
        assert types_of((await ask(port, over_tcp=True)).answer) == ["CNAME"] * 15 + ["A"] * 8


@pytest.mark.parametrize("name", ["alias.node.consul.", "alias.service.consul."])
async def test_the_instances_behind_an_alias_are_limited(name: str) -> None:
    backend = await backend_with(40)
    service = Service(id="alias", name="alias")
    await backend.write(Register(node="alias", address=WEB, service=service))
    async with serving(make_facade(backend=backend)) as running:
        answer = await ask(running.port, name)
    assert types_of(answer.answer) == ["CNAME", "A", "A", "A"]
    assert not answer.flags & dns.flags.TC


async def test_forged_responses_are_ignored() -> None:
    def respond(query: bytes) -> list[bytes]:
        forged = response_to(query, addresses(2))
        other_id = bytes([forged[0] ^ 1]) + forged[1:]
        other_name = forged.replace(b"host", b"evil")
        other_type = forged.replace(b"com\0\0\1", b"com\0\0\2")
        no_question = forged[:4] + bytes(8)
        true = response_to(query, addresses(1))
        return [b"x", query, other_id, other_name, other_type, no_question, true]

    async with scripted_recursor(respond) as config, serving(make_facade(config=config)) as running:
        assert len((await ask(running.port, "host.example.com")).answer[0]) == 1


async def test_a_truncated_response_about_an_alias_is_asked_for_again() -> None:
    asked = list[bytes]()

    def respond(query: bytes) -> list[bytes]:
        asked.append(query)
        truncated = query[:2] + b"\x83" + response_to(query, [])[3:]
        return [response_to(query, addresses(2)) if asked[1:] else truncated]

    backend = InstantBackend()
    await backend.write(Register(node="far", address="host.example.com"))
    recursor = scripted_recursor(respond)
    async with recursor as config, serving(make_facade(backend=backend, config=config)) as running:
        assert list(map(len, (await ask(running.port, "far.node.consul")).answer)) == [1, 2]


async def test_a_question_that_a_recursor_sends_back_is_not_forwarded_again(over_tcp: bool) -> None:
    """The first recursor is the agent itself. Each round would ask the second recursor too."""
    asked = list[bytes]()

    def respond(query: bytes) -> list[bytes]:
        asked.append(query)
        return [response_to(query, addresses(1))]

    async with scripted_recursor(respond) as config, serving(make_facade()) as running:
        looping = recursing(f"{HOST}:{running.port}", *config.recursors)
        running.configure(make_facade(config=looping))
        for _ in range(2):
            assert (await ask(running.port, "host.example.com", over_tcp=over_tcp)).answer
        assert len(asked) == 2


async def test_a_lost_question_to_a_recursor_is_sent_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("registry.features.dns.recursors.RESEND_S", 0.01, raising=False)
    asked = list[bytes]()

    def respond(query: bytes) -> list[bytes]:
        asked.append(query)
        return [response_to(query, addresses(1))] if asked[1:] else []

    async with scripted_recursor(respond) as config, serving(make_facade(config=config)) as running:
        answers = await asyncio.gather(*(ask(running.port, "host.example.com") for _ in range(3)))
    assert all(each.answer for each in answers)


async def test_a_long_response_about_an_alias_is_not_decoded_on_the_event_loop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    threads = list[threading.Thread]()
    from_wire = dns.message.from_wire

    def decode(packet: bytes, *rest: Any, **options: Any) -> dns.message.Message:
        if len(packet) > 2000:
            threads.append(threading.current_thread())
        return from_wire(packet, *rest, **options)

    monkeypatch.setattr(dns.message, "from_wire", decode)
    backend = InstantBackend()
    await backend.write(Register(node="far", address="host.example.com"))
    recursor = scripted_recursor(lambda query: [response_to(query, addresses(200))])
    async with recursor as config, serving(make_facade(backend=backend, config=config)) as running:
        assert len((await ask(running.port, "far.node.consul")).answer) == 2
    assert threads
    assert threading.current_thread() not in threads


@pytest.mark.cluster(servers=1)
@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM], ids=["tcp", "udp"])
@pytest.mark.parametrize("has_host_names", [False, True], ids=["cached", "aliases"])
async def test_long_answers_take_turns(
    cluster: LocalCluster,
    kind: socket.SocketKind,
    has_host_names: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An answer with aliases is not cached, and needs a read for each instance."""
    monkeypatch.setattr(server, "IDLE_S", 3600)  # on a busy machine, a client waits for the others
    backend = (await cluster.leader()).server

    def instance(node: str) -> Register:
        host = f"{node}.node.consul" if has_host_names else ""
        web = Service(id="web", name="web", port=80, address=host)
        return Register(node=node, address="10.0.0.1", service=web)

    count = 60 if has_host_names else 500
    await asyncio.gather(*(backend.write(instance(f"n{it}")) for it in range(count)))
    views = LocalViews(backend, backend.cache_validator, 8 << 20, NullRecorder())
    is_tcp = kind == socket.SOCK_STREAM
    question = dns.message.make_query(WEB, "SRV", use_edns=0, payload=4096)
    packet = question.to_wire(prepend_length=is_tcp)
    loop = asyncio.get_running_loop()

    async def receive(client: socket.socket) -> None:
        answer = await loop.sock_recv(client, 1 << 17)
        while is_tcp and len(answer) < 2 + int.from_bytes(answer[:2]):
            part = await loop.sock_recv(client, 1 << 17)
            assert part, "the connection was closed"
            answer += part
        assert len(answer) > (10_000 if count == 500 and is_tcp else 2000)

    async with serving(make_facade(backend=backend, views=views)) as running:
        with ExitStack() as stack:
            clients = [stack.enter_context(socket.socket(type=kind)) for _ in range(32)]
            for client in clients:
                client.setblocking(False)
                await loop.sock_connect(client, (HOST, running.port))
                client.send(packet)
                await receive(client)
            with calls_per_iteration() as calls:
                for client in clients:
                    client.send(packet)
                for client in clients:
                    await receive(client)
    assert max(calls) < min(sum(calls) / 2, 150_000)
