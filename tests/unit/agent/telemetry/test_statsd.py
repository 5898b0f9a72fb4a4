"""The lines of statsd and DogStatsD, and the sinks that send them."""

import asyncio
import math
import socket
from itertools import chain, repeat
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from registry.agent.telemetry import statsd
from registry.agent.telemetry.metrics import RECENT_VALUES, Metrics
from registry.agent.telemetry.statsd_lines import DogStatsdLines, StatsdLines, packets
from registry.config.telemetry import telemetry_warnings
from registry.config.validation_report import KeyReport, KeyStatus
from registry.config.values import AgentConfig, Telemetry
from registry.testing.in_process import agent_in_process
from support.timing.waiting import until


@pytest.fixture(autouse=True)
def _quick_flushes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(statsd, "FLUSH_S", 0.01)


def measured() -> Metrics:
    metrics = Metrics(host="box", clock=lambda: 0.0)
    metrics.collectors.clear()
    metrics.gauge("state.nodes", 3, datacenter="dc1")
    metrics.gauge("autopilot.healthy", math.nan)
    metrics.count("client.rpc")
    metrics.count("client.rpc")
    metrics.sample("dns.domain_query", 0.5, node="a:b|c d")
    return metrics


def test_statsd_has_the_host_and_the_labels_in_the_name() -> None:
    lines = StatsdLines(measured())
    assert [*lines.gauges(), *lines.news()] == [
        "consul.box.state.nodes.dc1:3.000000|g",
        "consul.client.rpc:2|c",
        "consul.dns.domain_query.a_b_c_d:0.500000|ms",
    ]


def test_dogstatsd_has_tags_and_no_host() -> None:
    lines = DogStatsdLines(measured(), ["env:x"])
    assert [*lines.gauges(), *lines.news()] == [
        "consul.state.nodes:3.000000|g|#env:x,datacenter:dc1",
        "consul.client.rpc:2|c|#env:x",
        "consul.dns.domain_query:0.500000|ms|#env:x,node:a:b_c_d",
    ]


def test_a_negative_gauge_is_no_decrement() -> None:
    metrics = Metrics()
    metrics.collectors.clear()
    metrics.gauge("expiry", -2)
    assert list(StatsdLines(metrics).gauges()) == [
        "consul.expiry:0.000000|g",
        "consul.expiry:-2.000000|g",
    ]


def test_each_value_is_sent_once_also_across_intervals() -> None:
    now_s = [0.0]
    metrics = Metrics(prefix="", clock=lambda: now_s[0])
    lines = StatsdLines(metrics)
    timer = metrics.timer("t")
    timer.add(1)
    assert list(lines.news()) == ["t:1.000000|ms"]
    timer.add(2)
    now_s[0] += 10
    timer.add(3)
    assert list(lines.news()) == ["t:2.000000|ms", "t:3.000000|ms"]
    assert list(lines.news()) == []


def test_a_flood_of_values_is_sampled() -> None:
    metrics = Metrics(prefix="", clock=lambda: 0.0)
    for _ in range(4 * RECENT_VALUES):
        metrics.sample("t", 1)
    assert list(StatsdLines(metrics).news()) == ["t:1.000000|ms|@0.250000"] * RECENT_VALUES


def test_packets_have_whole_lines() -> None:
    assert list(packets(["aa", "bb", "cc", "d" * 9], 6)) == [b"aa\nbb\n", b"cc\n", b"ddddddddd\n"]


def bound(kind: socket.SocketKind) -> tuple[socket.socket, str]:
    receiver = socket.socket(type=kind)
    receiver.bind(("127.0.0.1", 0))
    receiver.setblocking(False)
    return receiver, f"127.0.0.1:{receiver.getsockname()[1]}"


async def receive_until(receiver: socket.socket, wanted: bytes) -> None:
    data = b""
    async with asyncio.timeout(30):
        while wanted not in data:
            data += await asyncio.get_running_loop().sock_recv(receiver, 65536)


async def test_an_agent_sends_to_each_receiver() -> None:
    (udp, plain), (dog, tagged) = bound(socket.SOCK_DGRAM), bound(socket.SOCK_DGRAM)
    tcp, stream = bound(socket.SOCK_STREAM)
    tcp.listen()
    telemetry = {
        "statsd_address": plain,
        "statsite_address": stream,
        "dogstatsd_addr": tagged,
        "dogstatsd_tags": ["env:x"],
    }
    with udp, dog, tcp:
        async with agent_in_process(config={"telemetry": telemetry}) as agent:
            await agent.http.put("/v1/kv/a")
            await receive_until(udp, b"consul.api.http.PUT.v1_kv_:")
            await receive_until(dog, b"|ms|#env:x,method:PUT,path:v1_kv_\n")
            with (await asyncio.get_running_loop().sock_accept(tcp))[0] as connection:
                await receive_until(connection, f".{socket.gethostname()}.server.isLeader".encode())


@pytest.mark.parametrize("key", ["statsite_address", "dogstatsd_addr"], ids=["tcp", "unix"])
async def test_a_sink_waits_for_its_receiver(
    key: str, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)  # the path of a socket must be short
    if key == "statsite_address":
        receiver, address = bound(socket.SOCK_STREAM)
        telemetry = Telemetry(statsite_address=address)
    else:
        receiver = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        receiver.setblocking(False)
        telemetry = Telemetry(dogstatsd_addr="unix://dog")
    (sink,) = statsd.configured_sinks(telemetry, measured())
    with receiver:
        async with asyncio.TaskGroup() as group:
            sending = group.create_task(sink.run())
            await until(lambda: f"cannot send metrics, will try again: {key}=" in caplog.text)
            if key == "statsite_address":
                receiver.listen()
                with (await asyncio.get_running_loop().sock_accept(receiver))[0] as connection:
                    await receive_until(connection, b"consul.client.rpc:2|c")
            else:
                receiver.bind("dog")
                await receive_until(receiver, b"consul.client.rpc:2|c")
            sending.cancel()
    assert caplog.text.count("cannot send metrics") == 1


async def test_a_sink_resolves_its_name_again(monkeypatch: pytest.MonkeyPatch) -> None:
    receiver, address = bound(socket.SOCK_DGRAM)
    found = socket.getaddrinfo(*receiver.getsockname(), type=socket.SOCK_DGRAM)
    getaddrinfo = AsyncMock(side_effect=chain([socket.gaierror("unknown name")], repeat(found)))
    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", getaddrinfo)
    telemetry = Telemetry(statsd_address=address.replace("127.0.0.1", "statsd.example"))
    (sink,) = statsd.configured_sinks(telemetry, measured())
    with receiver:
        async with asyncio.TaskGroup() as group:
            sending = group.create_task(sink.run())
            await receive_until(receiver, b"consul.client.rpc:2|c")
            sending.cancel()


def test_an_address_without_a_port_is_named() -> None:
    telemetry = Telemetry(statsd_address="box", statsite_address="[::1]:1")
    assert list(telemetry_warnings(AgentConfig(telemetry=telemetry))) == [
        KeyReport(KeyStatus.NO_EFFECT, "telemetry.statsd_address", "'box' is not host:port"),
    ]
