"""Plugins that misbehave in every hook must not disturb KV requests, checks or the event loop.

One agent has a hostile plugin for each hook. All of them misbehave in the same way: they raise
exceptions, hang, block their event loop, return invalid values, or allocate much memory. Each must
be reported by name. The agent runs in this process, so that the test can measure the lag of its
loop. The time limits are shortened, since hanging plugins would take minutes.
"""

import asyncio
import json
import logging
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any
from unittest import mock

import dns.asyncquery
import dns.message
import msgspec
import pytest
from starlette.routing import Route

from registry.hooks import (
    ChangeSink,
    CheckType,
    DefinitionSource,
    HttpRoute,
    KvValidator,
    ServiceTransform,
    UiPanel,
    WatchHandler,
    hookimpl,
)
from registry.plugins import configured, definition_sources, isolation, lifecycle, loader
from registry.testing.in_process import InProcessAgent, agent_in_process
from support.runs.campaign import assert_in_time
from support.timing.waiting import until

pytestmark = pytest.mark.slow

#: How long a hostile plugin hangs, and how much memory it allocates.
HANG_S = 60.0
ALLOCATED_BYTES = 64 << 20

released = threading.Event()


class Misbehaviour:
    """The behaviour of a plugin in every call, as a function or as a coroutine."""

    def __init__(self, act: Callable[[], Any]) -> None:
        self.act = act
        self.calls = 0

    def now(self, *arguments: Any, **named: Any) -> Any:
        self.calls += 1
        return self.act()

    async def soon(self, *arguments: Any, **named: Any) -> Any:
        self.calls += 1
        return self.act()

    async def run(self) -> Any:
        """Called for a check."""
        return await self.soon()


def raises() -> None:
    raise LookupError("a hostile plugin")


def hangs() -> None:
    released.wait(HANG_S)


def blocks() -> None:
    time.sleep(1)


def nonsense() -> Any:
    return object()


def allocates() -> Any:
    return [bytes(1 << 20) for _ in range(ALLOCATED_BYTES >> 20)]


KINDS = {each.__name__: each for each in (raises, hangs, blocks, nonsense, allocates)}


class Settings(msgspec.Struct, frozen=True):
    number: int = 0


def hostile(act: Callable[[], Any]) -> dict[str, Any]:
    """Return a plugin for each hook, by the hook's name."""

    class Checks(Misbehaviour):
        @hookimpl
        def registry_check_types(self) -> list[CheckType]:
            return [
                CheckType(
                    key="hostile",
                    type_name="hostile",
                    settings=object,
                    create=lambda settings, found: self,
                )
            ]

    class Sources(Misbehaviour):
        @hookimpl
        def registry_definition_sources(self) -> list[DefinitionSource]:
            return [DefinitionSource(suffix=".hostile", load=self.now)]

    class Transforms(Misbehaviour):
        @hookimpl
        def registry_service_transforms(self) -> list[ServiceTransform]:
            return [ServiceTransform(name="hostile", transform=self.now)]

    class Handlers(Misbehaviour):
        @hookimpl
        def registry_watch_handlers(self) -> list[WatchHandler]:
            return [
                WatchHandler(
                    key="hostile", settings=object, create=lambda settings, found: self.soon
                )
            ]

    class Sinks(Misbehaviour):
        @hookimpl
        def registry_change_sinks(self) -> list[ChangeSink]:
            return [ChangeSink(name="hostile", deliver=self.soon)]

    class Validators(Misbehaviour):
        @hookimpl
        def registry_kv_validators(self) -> list[KvValidator]:
            return [KvValidator(name="hostile", validate=self.soon, on_failure="allow")]

    class Routes(Misbehaviour):
        @hookimpl
        def registry_http_routes(self) -> list[HttpRoute]:
            pattern = "/v1/hostile"
            return [HttpRoute(Route(pattern, self.soon), limit_s=0.3)]

    class Panels(Misbehaviour):
        @hookimpl
        def registry_ui_panels(self) -> list[UiPanel]:
            return [UiPanel(slug="hostile", title="Hostile", render=self.now)]

    class Starts(Misbehaviour):
        @hookimpl
        async def registry_start(self, context: Any) -> Any:
            return await self.soon()

    class Changes(Misbehaviour):
        @hookimpl
        def registry_settings(self) -> type[Settings]:
            return Settings

        @hookimpl
        async def registry_settings_changed(self, context: Any) -> Any:
            return await self.soon()

    class Stops(Misbehaviour):
        @hookimpl
        async def registry_stop(self, context: Any) -> Any:
            return await self.soon()

    class Collected(Misbehaviour):
        """Misbehaves already when the agent asks for its contributions."""

        @hookimpl
        def registry_storage_engines(self) -> Any:
            return self.now()

        @hookimpl
        def registry_cli_commands(self) -> Any:
            return self.now()

    kinds = (
        Checks, Sources, Transforms, Handlers, Sinks, Validators, Routes, Panels,
        Starts, Changes, Stops, Collected,
    )  # fmt: skip
    return {kind.__name__.lower(): kind(act) for kind in kinds}


#: Behaviour that does not count as an error: the return values of these hooks are ignored.
HARMLESS = {
    "nonsense": {"handlers", "sinks", "validators", "starts", "changes", "stops"},
    "allocates": {"handlers", "sinks", "validators", "starts", "changes", "stops"},
    # A check that raises or is late is only critical.
    "raises": {"checks"},
    "hangs": {"checks"},
    # Handlers have a time limit longer than the second of blocking.
    "blocks": {"handlers", "checks"},
}


@pytest.fixture(autouse=True)
def short_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    for module, names in (
        (definition_sources, ("READ_LIMIT_S",)),
        (isolation, ("DELIVERY_LIMIT_S", "TRANSFORM_LIMIT_S", "VALIDATE_LIMIT_S")),
        (isolation, ("HANDLER_LIMIT_S", "PANEL_LIMIT_S")),
        (lifecycle, ("START_LIMIT_S", "CHANGED_LIMIT_S", "STOP_LIMIT_S")),
        (loader, ("CLOSE_LIMIT_S",)),
    ):
        for name in names:
            monkeypatch.setattr(module, name, 0.2)
    # Each plugin must get its contributions through this limit, even on a busy machine.
    monkeypatch.setattr(configured, "COLLECT_LIMIT_S", 5.0)


#: Measures how late it wakes from short sleeps, to detect delays by the machine itself.
BYSTANDER = """
import select, sys, time
late = []
while not select.select([sys.stdin], [], [], 0)[0]:
    due = time.monotonic() + 0.005
    time.sleep(0.005)
    late.append(time.monotonic() - due)
late.sort()
print(late[int(0.99 * (len(late) - 1))])
"""


#: Maximum lag of the loop, as 99th percentile.
LAG_MAX_S = 0.05


class Lag:
    """The lag of a loop in seconds, and that of an independent process at the same time."""

    def __init__(self) -> None:
        self.seconds: list[float] = []
        self.bystander = 0.0

    @asynccontextmanager
    async def measured(self) -> AsyncIterator[None]:
        pipe = asyncio.subprocess.PIPE
        beside = await asyncio.create_subprocess_exec(
            sys.executable, "-c", BYSTANDER, stdin=pipe, stdout=pipe
        )
        async with asyncio.TaskGroup() as group:
            measuring = group.create_task(self._measure())
            try:
                yield
            finally:
                measuring.cancel()
                output, _ = await beside.communicate(b"stop")
        self.bystander = float(output)

    async def _measure(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            due = loop.time() + 0.005
            await asyncio.sleep(0.005)
            self.seconds.append(loop.time() - due)

    def share(self, share: float) -> float:
        ordered = sorted(self.seconds)
        return ordered[int(share * (len(ordered) - 1))]


DEFINITIONS = {
    "telemetry": {"prometheus_retention_time": "1m"},
    "services": [{"name": "web", "checks": [{"id": "fine", "ttl": "1h", "name": "fine"}]}],
    "checks": [{"id": "bad", "name": "bad", "interval": "1s", "timeout": "500ms", "hostile": {}}],
    "watches": [{"type": "key", "key": "watched", "hostile": {}}],
}


@pytest.mark.parametrize("kind", KINDS)
async def test_keys_and_checks_work_beside_hostile_plugins(
    kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING, "registry")
    lag = await _lag_under(kind, caplog)
    print(
        f"hostile plugins, {kind}: the loop was late by {lag.share(0.99) * 1000:.1f} ms "
        f"(99 of 100), {lag.share(1) * 1000:.1f} ms (most); a process beside it by "
        f"{lag.bystander * 1000:.1f} ms"
    )
    assert_in_time(lag.share(0.99), LAG_MAX_S + 2 * lag.bystander, "the lag of the loop")


async def _lag_under(kind: str, caplog: pytest.LogCaptureFixture) -> Lag:
    """Call every hook of the hostile plugins, check the reports, and return the lag of the loop."""
    released.clear()
    plugins = hostile(KINDS[kind])
    lag = Lag()
    try:
        async with agent_in_process(plugins, config=DEFINITIONS) as agent, lag.measured():
            await _call_every_hook(agent, plugins)
            expected = plugins.keys() - HARMLESS.get(kind, set()) - {"stops"}
            await until(
                lambda: all(agent.report(name)["ErrorCount"] for name in expected),
                f"an error of each of {sorted(expected)}",
                seconds=45,
            )
            metrics = (await agent.http.get("/v1/agent/metrics?format=prometheus")).text
            for name in expected:
                assert f"plugin={name} " in caplog.text or f"plugin {name} failed" in caplog.text
                assert f'plugin="{name}"' in metrics
            assert plugins["stops"].calls == 0
        if kind not in ("nonsense", "allocates"):
            assert agent.report("stops")["ErrorCount"]
    finally:
        released.set()
    return lag


async def _call_every_hook(agent: InProcessAgent, plugins: dict[str, Any]) -> None:
    """Call every hook, with KV requests and checks in between."""
    http = agent.http

    async def has_leader() -> bool:
        answer = await http.get("/v1/status/leader")
        return answer.status_code == 200 and bool(answer.json())

    await until(has_leader, "a leader", seconds=45)
    await until(lambda: plugins["checks"].calls, "a run of the check", seconds=45)
    for number in range(8):
        assert (await http.put(f"/v1/kv/k{number}", content=b"1")).status_code == 200
        assert (await http.get(f"/v1/kv/k{number}?raw")).text == "1"
        assert (await http.put("/v1/agent/check/pass/fine")).status_code == 200
    assert (await http.put("/v1/kv/watched", content=b"1")).status_code == 200
    await http.get("/v1/hostile")
    assert (await http.get("/ui/panels/panels/hostile")).status_code == 500
    assert "panels/hostile" in (await http.get("/ui/panels/")).text
    body = {"Name": "api", "Port": 80}
    assert (await http.put("/v1/agent/service/register", json=body)).status_code == 200
    assert (await http.get("/v1/agent/services")).json()["api"]["Port"] == 80
    checks = (await http.get("/v1/agent/checks")).json()
    assert checks["fine"]["Status"] == "passing"
    # On its own node, since a check of the agent's node is critical.
    body = {"Node": "other", "Address": "10.0.0.1", "Service": {"Service": "found", "Port": 80}}
    assert (await http.put("/v1/catalog/register", json=body)).status_code == 200
    await until(lambda: _is_found(agent, "found.service.consul"), "the answer of DNS", seconds=45)
    agent.write_config("settings.json", {"plugins": {"settings": {"changes": {"number": 1}}}})
    await until(lambda: plugins["changes"].calls, "the new settings", seconds=45)
    (agent.config_dir / "x.hostile").write_text("{}")
    await until(lambda: plugins["sources"].calls, "the new file", seconds=45)
    with mock.patch.object(configured, "COLLECT_LIMIT_S", 0.2):
        await asyncio.to_thread(agent.plugins.cli_commands)
        await asyncio.to_thread(agent.plugins.storage_engines)
    await until(lambda: plugins["handlers"].calls, "the watch", seconds=45)
    await until(lambda: plugins["sinks"].calls, "the changes", seconds=45)
    assert json.loads((await http.get("/v1/kv/k0")).text)[0]["Value"] == "MQ=="


async def _is_found(agent: InProcessAgent, name: str) -> bool:
    query = dns.message.make_query(name, "A")
    port = agent.node.config.ports.dns
    answer = await dns.asyncquery.udp(query, "127.0.0.1", timeout=5, port=port)
    return len(answer.answer) == 1
