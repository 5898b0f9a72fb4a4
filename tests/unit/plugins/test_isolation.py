"""Contributions run in the threads of their plugin, and their failures do not affect the agent."""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any

import msgspec
import pytest

from registry.errors import PluginError
from registry.hooks import (
    Change,
    ChangeSink,
    CheckResult,
    CursorLost,
    KvValidator,
    KvWrite,
    WriteRefused,
    hookimpl,
)
from registry.plugins import Plugins
from registry.values.definitions import WatchDefinition
from support.plugins.kinds import Kinds
from support.plugins.plugin_context import mark_started

Definition = Any


@pytest.fixture
def plugins() -> Iterator[Plugins]:
    plugins = Plugins()
    yield plugins
    plugins.close()


def make(plugins: Plugins, create: Callable[[Definition], Any]) -> Any:
    plugins.add("mine", Kinds(create))
    kind = plugins.check_type("mine")
    assert kind is not None
    return kind.create({}, None)


class Where:
    """A check that reports the name of its thread."""

    async def run(self) -> CheckResult:
        return CheckResult("passing", threading.current_thread().name)


async def test_a_check_runs_on_its_plugins_loop(plugins: Plugins) -> None:
    assert await make(plugins, lambda definition: Where()).run() == CheckResult(
        "passing", "plugin-mine"
    )


async def test_a_blocking_check_does_not_block_the_agent(plugins: Plugins) -> None:
    go_on = threading.Event()

    class Blocks:
        async def run(self) -> CheckResult:
            go_on.wait()
            return CheckResult("passing")

    async with asyncio.TaskGroup() as group:
        running = group.create_task(make(plugins, lambda definition: Blocks()).run())
        await asyncio.sleep(0)
        assert not running.done()
        go_on.set()
    assert running.result().status == "passing"


def test_a_definition_is_refused_if_its_object_is_invalid(plugins: Plugins) -> None:
    with pytest.raises(ValueError, match=r"plugin mine failed .*returned NoneType, which has no"):
        make(plugins, lambda definition: None)
    handler = plugins.watch_handler("mine")
    assert handler is not None
    with pytest.raises(ValueError, match=r"plugin mine failed .*returned NoneType, which has no"):
        handler.create({}, None)


async def test_a_check_can_report_its_status_by_itself(plugins: Plugins) -> None:
    class Lent(msgspec.Struct, frozen=True):
        node_name: str = "node1"
        backend: object = "servers"

    class Follows:
        def bind(self, context: Lent) -> None:
            self.context = context

        async def run(self) -> CheckResult:
            raise NotImplementedError

        async def follow(self, report: Callable[[Any], None]) -> None:
            assert self.context.backend is None
            report(CheckResult("passing", self.context.node_name))
            report("nonsense")

    runner = make(plugins, lambda definition: Follows())
    runner.bind(Lent())
    reported: list[tuple[CheckResult, str]] = []

    def report(result: CheckResult) -> None:
        reported.append((result, threading.current_thread().name))

    with pytest.raises(PluginError, match="returned str, expected CheckResult"):
        await runner.follow(report)
    await asyncio.sleep(0)
    assert reported == [(CheckResult("passing", "node1"), "MainThread")]


async def test_registry_change_sinks(plugins: Plugins) -> None:
    delivered: list[tuple[Sequence[Change], str]] = []

    async def deliver(context: object, changes: Sequence[Change]) -> None:
        assert context is started
        delivered.append((changes, threading.current_thread().name))
        if len(delivered) == 2:
            raise OSError("no connection")
        if len(delivered) == 3:
            raise CursorLost

    class Sinks:
        @hookimpl
        def registry_change_sinks(self) -> list[ChangeSink]:
            return [ChangeSink(name="mine", deliver=deliver, where="server")]

    plugins.add("mine", Sinks())
    (sink,) = plugins.change_sinks()
    changes = [Change(index=1, sequence=0, time_ms=0, kind="kv", key="a")]
    async with asyncio.TaskGroup() as group:
        group.create_task(sink.deliver(changes))
        await asyncio.sleep(0)
        assert plugins.report()[-1]["Outstanding"] == len(delivered) == 0  # it waits for the start
        started = mark_started(plugins, "registry_change_sinks")
    assert delivered == [(changes, "plugin-mine")]
    with pytest.raises(PluginError, match="plugin mine failed in registry_change_sinks: OSError"):
        await sink.deliver(changes)
    with pytest.raises(CursorLost):
        await sink.deliver(changes)
    assert plugins.report()[-1]["ErrorCount"] == 1


async def test_a_handler_runs_on_its_plugins_loop(plugins: Plugins) -> None:
    calls: list[tuple[int, bytes, str]] = []

    async def handle(index: int, data: bytes) -> None:
        calls.append((index, data, threading.current_thread().name))

    def create(definition: Definition) -> Callable[[int, bytes], Awaitable[None]]:
        return handle

    plugins.add("mine", Kinds(create))
    kind = plugins.watch_handler("mine")
    assert kind is not None
    await kind.create({}, WatchDefinition(type="key", key="a"))(7, b"[]")
    assert calls == [(7, b"[]", "plugin-mine")]


async def test_a_plain_function_that_returns_a_coroutine_is_awaited(plugins: Plugins) -> None:
    """A lambda or a decorator hides that a function is async."""

    async def validate(writes: Sequence[KvWrite], allowed: int) -> None:
        if len(writes) > allowed:
            raise WriteRefused(f"refused in {threading.current_thread().name}")

    class Validators:
        @hookimpl
        def registry_kv_validators(self) -> list[KvValidator]:
            return [KvValidator(name="mine", validate=lambda writes: validate(writes, allowed=1))]

    plugins.add("mine", Validators())
    (validator,) = plugins.kv_validators()
    write = KvWrite(verb="set", key="a", value=b"")
    await validator.validate([write])
    with pytest.raises(WriteRefused, match=r"refused in plugin-mine$"):
        await validator.validate([write, write])
