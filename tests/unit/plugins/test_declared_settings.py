"""A check and a watch handler receive the value of their key as the type that they declare."""

from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

import msgspec
import pytest

from registry.agent.local.definition_records import prepare_check
from registry.agent.local.state import LocalState
from registry.agent.watches.handlers import make_handler
from registry.config.definition_bodies import check_body
from registry.config.definition_reader import read_check, read_watch
from registry.config.values import AgentConfig
from registry.errors import RegistryError
from registry.hooks import CheckDefinition, CheckResult, CheckType, WatchHandler, hookimpl
from registry.plugins import Plugins
from registry.values.text.durations import SECOND
from support.plugins.kinds import OpenCheckType


class Target(msgspec.Struct):
    mine: str  # named like the key
    port: int = 80


@dataclass
class Group:
    targets: list[Target]


class Plugin:
    """Its own check and handler. Records the settings that it receives."""

    def __init__(self, kind: Any) -> None:
        self.kind = kind
        self.received: list[object] = []

    def create(self, settings: object, definition: object) -> Plugin:
        self.received.append(settings)
        return self

    async def run(self) -> CheckResult:
        return CheckResult("passing")

    def __call__(self, index: int, data: bytes) -> None:
        pass

    @hookimpl
    def registry_check_types(self) -> list[CheckType]:
        return [OpenCheckType(key="mine", type_name="mine", settings=self.kind, create=self.create)]

    @hookimpl
    def registry_watch_handlers(self) -> list[WatchHandler]:
        return [WatchHandler(key="mine", settings=self.kind, create=self.create)]


def check(plugins: Plugins, value: object) -> None:
    """Create a check that has passed through a service transform and the disk."""
    types = plugins.check_types()
    read = read_check(
        {"name": "c", "interval": "1s", "mine": value}, source="file", check_types=types
    )
    read = read_check(check_body(read, types) | {"ID": "c"}, source="http", check_types=types)
    stored = msgspec.json.decode(msgspec.json.encode(read), type=CheckDefinition)
    prepare_check(stored, "http", AgentConfig(), plugins.check_type)


def watch(plugins: Plugins, value: object) -> None:
    make_handler(read_watch({"type": "nodes", "mine": value}, handlers=["mine"]), plugins)


Use = Callable[[Plugins, object], None]


@pytest.mark.parametrize("use", [check, watch])
@pytest.mark.parametrize(
    ("kind", "value", "expected"),
    [
        (float, 0, 0.0),
        (bool, False, False),
        (Path, "/run", Path("/run")),
        (tuple[str, ...], ["a"], ("a",)),
        (dict[str, int], {}, {}),
        (Target, {"mine": "a"}, Target("a")),
        (Target, [{"mine": "a", "port": 1}], Target("a", 1)),  # a block of HCL
        (str | Target, "a", "a"),
        (str | Target, {"mine": "a"}, Target("a")),
        (list[dict[str, int]], [{"a": 1}], [{"a": 1}]),
        (Group, {"targets": [{"mine": "a"}]}, Group([Target("a")])),
    ],
)
def test_a_value_arrives_as_declared(use: Use, kind: Any, value: object, expected: object) -> None:
    with closing(Plugins()) as plugins:
        plugins.add("mine", plugin := Plugin(kind))
        use(plugins, value)
    assert [(type(each), each) for each in plugin.received] == [(type(expected), expected)]


@pytest.mark.parametrize("use", [check, watch])
@pytest.mark.parametrize(
    ("kind", "value", "reason"),
    [
        (str, {"mine": "a"}, "mine: Expected `str`, got `object`"),
        (Target, "a", "mine: Expected `object`, got `str`"),
        (Path, 1, "mine: Expected `Path`, got `int`"),
        (Annotated[int, msgspec.Meta(gt=0)], 0, "mine: Expected `int` >= 1"),
        (Target, {"mine": "a", "port": "1"}, "mine.port: Expected `int`, got `str`"),
        (str | Target, {"mine": "a", "prot": 1}, "mine: unknown key 'prot'; available: mine, port"),
        (Group, {"targets": [{"mine": "a", "prot": 1}]}, "mine.targets[0]: unknown key 'prot'"),
    ],
)
def test_a_wrong_value_is_rejected(use: Use, kind: Any, value: object, reason: str) -> None:
    with closing(Plugins()) as plugins:
        plugins.add("mine", plugin := Plugin(kind))
        with pytest.raises(RegistryError) as caught:
            use(plugins, value)
        assert reason in str(caught.value)
        assert (plugin.received, plugins.report()[0]["Errors"]) == ([], [])


@pytest.mark.parametrize("kind", [Target("a"), "str", Target | Group])
def test_an_unusable_type_is_an_error_of_the_plugin(kind: Any) -> None:
    with closing(Plugins()) as plugins:
        plugins.add("mine", Plugin(kind))
        assert plugins.check_types() == []
        assert "CheckType.settings: " in plugins.report()[0]["Errors"][0]


@pytest.mark.parametrize(
    ("kind", "expected"), [(str, ["a"]), (Target, [Target("a")]), (str | Target, ["a"]), (int, [])]
)
async def test_the_type_decides_what_an_ambiguous_stored_check_means(
    tmp_path: Path, kind: Any, expected: list[object]
) -> None:
    """Version 0.9.0 stored `"mine": "a"` and `"mine": {"mine": "a"}` in this same form."""
    stored = CheckDefinition(
        id="c", name="c", interval_ns=SECOND, plugin_type="mine", plugin_settings={"mine": "a"}
    )
    with closing(Plugins()) as plugins:
        plugins.add("mine", Plugin(object))
        local = LocalState(AgentConfig(), plugins.check_type, data_dir=tmp_path)
        await local.start()
        await local.add_check(stored)
    with closing(Plugins()) as plugins:
        plugins.add("mine", plugin := Plugin(kind))
        local = LocalState(AgentConfig(), plugins.check_type, data_dir=tmp_path)
        await local.start()
    assert plugin.received == expected
    assert (local.checks["c"].type_name == "mine") == bool(expected)
    assert ("Expected `int`, got `str`" in local.checks["c"].output) != bool(expected)
