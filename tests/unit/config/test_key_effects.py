"""Effects of configuration keys that are read late: at the exit, for logs, requests or
listeners."""

import asyncio
import logging
import os
import signal
import socket
import stat
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import create_autospec

import pytest

from registry.agent.caller import Caller
from registry.agent.gossip.pool_settings import agent_tags
from registry.agent.process import logs, main
from registry.agent.process.listen_sockets import ListenAddress, open_socket
from registry.agent.roles.client import ClientRole
from registry.agent.roles.server import ServerRole
from registry.agent.telemetry.metrics import Metrics
from registry.calls.cluster import FactsCall
from registry.config.values import AgentConfig, LimitsConfig, Performance, Telemetry, UnixSockets
from registry.errors import NoLeader, Overloaded
from registry.http.api import ApiRequest
from registry.http.requests.query_string import Parameters
from registry.http.requests.targets import parse_options
from registry.rpc.server import RpcServer
from registry.testing.api_server import make_facade


class FakeNode:
    """Replaces a node, its event loop and its `ShutdownWatchdog`. Records whether the node left."""

    def __init__(self, config: AgentConfig) -> None:
        self.config = config
        self.left: list[bool] = []

    def stop(self, reason: str, *, leave: bool) -> None:
        self.left.append(leave)

    def exit_after(self, seconds: float, reason: str) -> None:
        """The test needs no time limit."""

    def call_soon_threadsafe(self, call: Callable[..., None], *arguments: object) -> None:
        call(*arguments)


@pytest.mark.parametrize("leaves", [True, False])
def test_which_signals_make_an_agent_leave(leaves: bool) -> None:
    config = AgentConfig(leave_on_terminate=leaves, skip_leave_on_interrupt=not leaves)
    for number in (signal.SIGTERM, signal.SIGINT):
        ended = cast("Any", FakeNode(config))
        main._signals(ended, ended, ended)[number]()
        assert ended.left == [leaves]


@pytest.mark.parametrize(
    ("key", "value"),
    [("log_rotate_bytes", 150), ("log_rotate_duration_ns", 1)],
)
@pytest.mark.parametrize(("log_rotate_max_files", "kept"), [(0, 3), (1, 1), (-1, 0)])
def test_the_log_file_is_rotated(
    tmp_path: Path, key: str, value: int, log_rotate_max_files: int, kept: int
) -> None:
    changes: dict[str, Any] = {key: value, "log_rotate_max_files": log_rotate_max_files}
    config = AgentConfig(log_file=str(tmp_path / "a.log"), **changes)
    root = logging.getLogger(logs.ROOT)
    before = list(root.handlers), root.level, root.propagate
    root.handlers = []
    try:
        logs.configure(config, logs.LogTap())
        for _ in range(4):
            logging.getLogger("registry.agent").error("x" * 100)
    finally:
        for handler in root.handlers:
            handler.close()
        root.handlers, root.level, root.propagate = before
    # Each line starts a new file, because it is too long or too late for the previous one.
    rotated = [path for path in tmp_path.iterdir() if path.name != "a.log"]
    assert len(rotated) in (kept, kept + (key == "log_rotate_duration_ns" and kept == 3))


@pytest.mark.parametrize(
    ("telemetry", "name"),
    [
        pytest.param(Telemetry(), "consul.a", id="default"),
        pytest.param(Telemetry(statsd_address="a:1"), "consul.HOST.a", id="sink"),
        pytest.param(Telemetry(prometheus_retention_time_ns=1), "consul.HOST.a", id="prometheus"),
        pytest.param(Telemetry(metrics_prefix="x"), "x.a", id="prefix"),
        pytest.param(Telemetry(statsd_address="a:1", disable_hostname=True), "consul.a", id="host"),
        pytest.param(Telemetry(filter_default=False), None, id="filter"),
    ],
)
def test_names_of_metrics(telemetry: Telemetry, name: str | None) -> None:
    metrics = Metrics.from_config(AgentConfig(node_name="box", telemetry=telemetry))
    metrics.collectors = []
    metrics.gauge("a", 1.0)
    expected = [name.replace("HOST", socket.gethostname())] if name else []
    assert [row["Name"] for row in metrics.summary()["Gauges"]] == expected


def client(limits: LimitsConfig, hold_ms: int = 7000) -> ClientRole:
    performance = Performance(rpc_hold_timeout_ns=hold_ms * 1_000_000)
    config = AgentConfig(limits=limits, performance=performance)
    return ClientRole(config, "", None, Metrics())


async def test_the_request_rate_of_a_client_agent_is_limited() -> None:
    role = client(LimitsConfig(rpc_rate=0.0, rpc_max_burst=2))
    limit = cast("Any", role.backend).limit
    limit.take()
    limit.take()
    with pytest.raises(Overloaded):
        limit.take()
    role.configure(AgentConfig(limits=LimitsConfig(rpc_rate=0.0, rpc_max_burst=1)))
    limit.take()
    with pytest.raises(Overloaded):
        limit.take()


async def test_a_client_agent_waits_for_a_server_for_the_hold_time() -> None:
    """`performance.rpc_hold_timeout`; the default is 7 s."""
    async with asyncio.timeout(3):
        with pytest.raises(NoLeader):
            await client(LimitsConfig(), hold_ms=20).backend.ask(FactsCall())


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="only root may give a socket away")
def test_the_owner_of_a_unix_socket(tmp_path: Path) -> None:
    path = tmp_path / "http.sock"
    open_socket(
        ListenAddress(f"unix://{path}"), UnixSockets(user="1", group="2", mode="0600")
    ).close()
    found = path.stat()
    assert (found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode)) == (1, 2, 0o600)


async def test_a_leaving_server_waits_for_the_drain_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    slept: list[float] = []

    async def sleep(seconds: float) -> None:
        slept.append(seconds)

    async def removed() -> None:
        """The other servers have removed this one."""

    monkeypatch.setattr(asyncio, "sleep", sleep)
    network = SimpleNamespace(rpc=create_autospec(RpcServer, instance=True))
    server = SimpleNamespace(removed=removed, has_others=True, network=network)
    config = AgentConfig(performance=Performance(leave_drain_time_ns=9_000_000_000))
    role = object.__new__(ServerRole)
    role.server = cast("Any", server)
    role._config = config
    await role.finish_leave()
    assert slept == [9.0]


@pytest.mark.parametrize(
    ("query", "wait_ms"),
    [
        pytest.param({"index": "1"}, 3000, id="default_query_time"),
        pytest.param({"index": "1", "wait": "1h"}, 8000, id="max_query_time"),
    ],
)
def test_the_time_limit_of_a_blocking_read(query: dict[str, str], wait_ms: int) -> None:
    times = {"default_query_time_ns": 3_000_000_000, "max_query_time_ns": 8_000_000_000}
    facade = make_facade(config=AgentConfig(**times))

    async def no_body(limit: int | None) -> bytes:
        return b""

    given = Parameters([(name, value.encode()) for name, value in query.items()])
    request = ApiRequest(Caller.of(facade, ""), "GET", "/v1/kv/a", "", given, {}, no_body)
    found = parse_options(request).wait_ms
    assert wait_ms <= found <= wait_ms * 17 / 16 + 1


def test_a_client_advertises_its_reconnect_timeout() -> None:
    config = AgentConfig(advertise_reconnect_timeout_ns=90 * 10**9)
    assert agent_tags(config, "id").to_tags()["rc_tm"] == "1m30s"
    assert "rc_tm" not in agent_tags(AgentConfig(), "id").to_tags()
