"""Loading, ordering, isolating and reporting plugins."""

import logging
import re
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from registry import builtins
from registry.errors import ConfigError, PluginError, StorageError
from registry.hooks import (
    CheckResult,
    CheckType,
    CliCommand,
    DefinitionSource,
    StorageEngine,
    WatchHandler,
    hookimpl,
)
from registry.plugins import Plugins
from registry.plugins.settings import PluginSelection
from registry.storage.memory import MemoryStore
from registry.storage.store import Batch
from registry.values.definitions import WatchDefinition


class Passing:
    async def run(self) -> CheckResult:
        return CheckResult("passing")


def kind(key: str, runner: Any = Passing, type_name: str = "test") -> CheckType:
    return CheckType(
        key=key, type_name=type_name, settings=object, create=lambda settings, definition: runner()
    )


class OneKind:
    """A plugin with one check type."""

    def __init__(self, key: str, runner: Any = Passing) -> None:
        self.key = key
        self.runner = runner

    @hookimpl
    def registry_check_types(self) -> list[CheckType]:
        return [kind(self.key, self.runner)]


@pytest.fixture
def plugins() -> Plugins:
    return Plugins.load(builtins=builtins.load())


def reported(plugins: Plugins, name: str) -> dict[str, Any]:
    (entry,) = [entry for entry in plugins.report() if entry["Name"] == name]
    return entry


def plugin_keys(plugins: Plugins) -> list[str]:
    builtin = [kind.key for kind in Plugins.load(builtins=builtins.load()).check_types()]
    return [kind.key for kind in plugins.check_types() if kind.key not in builtin]


# -- built-in features


def test_built_in_features_use_the_same_hooks(plugins: Plugins) -> None:
    keys = [kind.key for kind in plugins.check_types()]
    assert {"args", "http", "tcp", "ttl", "alias_service", "grpc"} <= set(keys)
    assert [engine.name for engine in plugins.storage_engines()] == ["rocksdict", "memory"]
    assert [source.suffix for source in plugins.definition_sources()] == [".json", ".hcl"]
    handlers = [handler.key for handler in plugins.watch_handlers()]
    assert {"args", "handler", "http_handler_config"} <= set(handlers)
    assert plugins.report()[0]["Name"] == "builtin"
    assert plugins.report()[0]["Errors"] == []


@pytest.mark.parametrize("name", ["rocksdict", "memory"])
def test_built_in_engines_open(plugins: Plugins, tmp_path: Path, name: str) -> None:
    engine = plugins.storage_engine(name)
    assert engine.durable == (name == "rocksdict")
    store = engine.open(tmp_path / "store")
    assert store.get(b"absent") is None
    store.close()


def test_built_in_sources_read(plugins: Plugins) -> None:
    texts = {".json": '{"server": true}', ".hcl": "server = true"}
    for source in plugins.definition_sources():
        assert source.load(Path("a" + source.suffix), texts[source.suffix]) == {"server": True}


def test_unknown_engines_and_types(plugins: Plugins) -> None:
    with pytest.raises(ConfigError, match="no storage engine 'etcd'; available: memory, rocksdict"):
        plugins.storage_engine("etcd")
    assert plugins.check_type("nothing") is None
    assert plugins.watch_handler("nothing") is None


def test_importing_the_package_imports_no_feature() -> None:
    """The command line imports this package, and must not load an engine or the agent."""
    code = "import sys, registry.plugins; print(*sys.modules)"
    answer = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True
    )
    loaded = set(answer.stdout.split())
    unwanted = {"rocksdict", "registry.agent", "registry.storage.rocks"}
    assert not loaded & unwanted


# -- each hook, named after it


def test_registry_check_types(plugins: Plugins) -> None:
    plugins.add("mine", OneKind("mine"))
    found = plugins.check_type("mine")
    assert found is not None
    assert found.type_name == "test"
    assert reported(plugins, "mine")["Hooks"] == ["registry_check_types"]


def test_registry_storage_engines(plugins: Plugins, tmp_path: Path) -> None:
    def open_store(directory: Path) -> MemoryStore:
        batch = Batch()
        batch.put(b"directory", bytes(directory))
        (store := MemoryStore()).write(batch)
        return store

    class Plugin:
        @hookimpl
        def registry_storage_engines(self) -> list[StorageEngine]:
            return [StorageEngine(name="strings", open=open_store, durable=False)]

    plugins.add("mine", Plugin())
    assert plugins.storage_engine("strings").open(tmp_path).get(b"directory") == bytes(tmp_path)
    assert plugins.storage_engine("strings").durable is False


def test_registry_definition_sources(plugins: Plugins) -> None:
    class Plugin:
        @hookimpl
        def registry_definition_sources(self) -> list[DefinitionSource]:
            return [DefinitionSource(suffix=".ini", load=lambda path, text: {"node_name": text})]

    plugins.add("mine", Plugin())
    (source,) = [it for it in plugins.definition_sources() if it.suffix == ".ini"]
    assert source.load(Path("a.ini"), "n1") == {"node_name": "n1"}


async def test_registry_watch_handlers(plugins: Plugins) -> None:
    seen: list[tuple[int, bytes]] = []

    class Plugin:
        @hookimpl
        def registry_watch_handlers(self) -> list[WatchHandler]:
            async def handle(index: int, data: bytes) -> None:
                seen.append((index, data))

            return [
                WatchHandler(
                    key="collect", settings=object, create=lambda settings, definition: handle
                )
            ]

    plugins.add("mine", Plugin())
    handler = plugins.watch_handler("collect")
    assert handler is not None
    await handler.create({}, WatchDefinition(type="key", key="a"))(7, b"[]")
    assert seen == [(7, b"[]")]
    assert reported(plugins, "mine")["Calls"] == 3  # the hook, `create` and the handler


def test_registry_cli_commands(plugins: Plugins) -> None:
    class Plugin:
        @hookimpl
        def registry_cli_commands(self) -> list[CliCommand]:
            return [
                CliCommand(name="count", help="", configure=lambda parser: None, run=lambda args: 3)
            ]

    plugins.add("mine", Plugin())
    (command,) = plugins.cli_commands()
    assert command.run(None) == 3  # type: ignore[arg-type]


# -- order and names


def test_contributions_keep_the_order_of_loading(plugins: Plugins) -> None:
    for key in ("b", "a", "c"):
        plugins.add(key, OneKind(key))
    assert plugin_keys(plugins) == ["b", "a", "c"]


def test_the_first_plugin_keeps_a_name(plugins: Plugins) -> None:
    plugins.add("first", OneKind("mine"))
    plugins.add("second", OneKind("mine"))
    plugins.add("greedy", OneKind("http"))
    assert plugin_keys(plugins) == ["mine"]
    assert reported(plugins, "first")["Errors"] == []
    assert reported(plugins, "second")["Errors"] == [
        "registry_check_types: 'mine' is already defined by first"
    ]
    assert "already defined by builtin" in reported(plugins, "greedy")["Errors"][0]
    http = plugins.check_type("http")
    assert http is not None
    assert http.type_name == "http"


def test_each_hook_is_called_once(plugins: Plugins) -> None:
    plugins.add("mine", OneKind("mine"))
    for _ in range(3):
        plugins.check_types()
    assert reported(plugins, "mine")["Calls"] == 1


def test_two_plugins_with_the_same_name_are_distinguished(plugins: Plugins) -> None:
    plugins.add("twin", OneKind("a"), source="one.py")
    plugins.add("twin", OneKind("b"), source="two.py")
    assert plugin_keys(plugins) == ["a", "b"]
    assert [entry["Source"] for entry in plugins.report()[-2:]] == ["one.py", "two.py"]
    assert reported(plugins, "twin (2)")["Hooks"] == ["registry_check_types"]


# -- isolation


class Raising:
    @hookimpl
    def registry_check_types(self) -> list[CheckType]:
        raise RuntimeError("no network\nat all")


class RaisingLate:
    @hookimpl
    def registry_check_types(self) -> Iterable[CheckType]:
        yield kind("half")
        raise RuntimeError("no network at all")


class Leaving:
    @hookimpl
    def registry_check_types(self) -> list[CheckType]:
        sys.exit(3)


class Nonsense:
    @hookimpl
    def registry_check_types(self) -> list[str]:
        return ["http"]


class Nothing:
    @hookimpl
    def registry_check_types(self) -> int:
        return 5


@pytest.mark.parametrize(
    ("plugin", "reason"),
    [
        (Raising(), "RuntimeError: no network at all"),
        (RaisingLate(), "RuntimeError: no network at all"),
        (Leaving(), "SystemExit: 3"),
        (Nonsense(), "returned str, expected CheckType"),
        (Nothing(), "returned int, expected a list of CheckType"),
    ],
    ids=lambda value: type(value).__name__ if not isinstance(value, str) else "",
)
def test_a_failing_plugin_does_not_affect_others(
    plugins: Plugins, caplog: pytest.LogCaptureFixture, plugin: object, reason: str
) -> None:
    plugins.add("before", OneKind("before"))
    plugins.add("broken", plugin)
    plugins.add("after", OneKind("after"))
    assert plugin_keys(plugins) == ["before", "after"]
    assert reported(plugins, "broken")["Errors"] == [f"registry_check_types: {reason}"]
    assert f"plugin=broken hook=registry_check_types reason={reason}" in caplog.text


class NonsenseRun:
    async def run(self) -> str:
        return "passing"


class NumberRun:
    async def run(self) -> CheckResult:
        return CheckResult("passing", 5)  # type: ignore[arg-type]


class StatusRun:
    async def run(self) -> CheckResult:
        return CheckResult("ok")


@pytest.mark.parametrize(
    ("runner", "reason"),
    [
        (NonsenseRun, "returned str, expected CheckResult"),
        (NumberRun, "CheckResult.output: Expected `str`, got `int`"),
        (
            StatusRun,
            "CheckResult.status: Invalid enum value 'ok'; available: passing, warning, critical",
        ),
    ],
)
async def test_the_error_of_a_failing_check_names_its_plugin(
    plugins: Plugins, runner: Any, reason: str
) -> None:
    plugins.add("broken", OneKind("mine", runner))
    found = plugins.check_type("mine")
    assert found is not None
    for _ in range(30):
        with pytest.raises(PluginError, match=f"plugin broken failed .*{re.escape(reason)}"):
            await found.create({}, None).run()
    report = reported(plugins, "broken")
    assert report["Errors"] == [f"registry_check_types: {reason}"]
    assert report["ErrorCount"] == 30
    assert report["Calls"] == 61  # the hook, and 30 times `create` and `run`


def test_a_refused_definition_is_not_a_failure_of_the_plugin(plugins: Plugins) -> None:
    def refuse() -> None:
        raise ValueError("a port is needed")

    def fail() -> None:
        raise KeyError("port")

    plugins.add("mine", OneKind("mine", refuse))
    plugins.add("broken", OneKind("other", fail))
    mine = plugins.check_type("mine")
    other = plugins.check_type("other")
    assert mine is not None
    assert other is not None
    with pytest.raises(ValueError, match=r"^a port is needed$"):
        mine.create({}, None)
    assert reported(plugins, "mine")["Errors"] == []
    with pytest.raises(ValueError, match="plugin broken failed in registry_check_types"):
        other.create({}, None)
    assert reported(plugins, "broken")["Errors"] == ["registry_check_types: KeyError: 'port'"]


def test_the_log_shows_the_plugins_own_code(
    plugins: Plugins, caplog: pytest.LogCaptureFixture
) -> None:
    plugins.add("raises", Raising())
    plugins.add("wrong", Nothing())
    plugins.check_types()
    assert 'raise RuntimeError("no network' in caplog.text
    assert "call_now" not in caplog.text
    assert "pluggy/_" not in caplog.text
    assert caplog.text.count("Traceback") == 1  # no traceback if the plugin's code is not in it


def test_imported_declarations_are_not_an_error(plugins: Plugins) -> None:
    module = ModuleType("mine")
    exec("from registry.hooks import *\n@hookimpl\ndef registry_stop(): ...", vars(module))
    plugins.add("mine", module)
    assert reported(plugins, "mine")["Hooks"] == ["registry_stop"]
    assert reported(plugins, "mine")["Errors"] == []


@pytest.mark.parametrize(
    ("error", "expected"),
    [(RuntimeError("no"), PluginError), (StorageError("directory full"), StorageError)],
)
def test_the_errors_of_a_failing_engine(
    plugins: Plugins, tmp_path: Path, error: Exception, expected: type[Exception]
) -> None:
    def fail(directory: Path) -> Any:
        raise error

    class Plugin:
        @hookimpl
        def registry_storage_engines(self) -> list[StorageEngine]:
            return [StorageEngine(name="mine", open=fail)]

    plugins.add("mine", Plugin())
    with pytest.raises(expected, match=str(error)):
        plugins.storage_engine("mine").open(tmp_path)


@pytest.mark.parametrize(
    ("load", "reason"),
    [
        (lambda path, text: dict[str, str]()["key"], "KeyError: 'key'"),
        (lambda path, text: [text], "returned list, expected a mapping"),
    ],
)
def test_the_error_of_a_failing_definition_source_names_the_file(
    plugins: Plugins, load: Any, reason: str
) -> None:
    class Plugin:
        @hookimpl
        def registry_definition_sources(self) -> list[DefinitionSource]:
            return [DefinitionSource(suffix=".ini", load=load)]

    plugins.add("mine", Plugin())
    with pytest.raises(ConfigError, match=rf"^a\.ini: plugin mine failed in .*{reason}"):
        plugins.definition_sources()[-1].load(Path("a.ini"), "text")


# -- validation


def test_an_unknown_hook_is_reported_and_the_others_are_used(plugins: Plugins) -> None:
    class Plugin(OneKind):
        @hookimpl
        def registry_check_type(self) -> list[CheckType]:
            return []

    plugins.add("newer", Plugin("mine"))
    assert plugin_keys(plugins) == ["mine"]
    assert reported(plugins, "newer")["Errors"] == [
        "registry_check_type: there is no hook of this name; did you mean registry_check_types?"
    ]


def test_a_hook_without_a_mark_is_reported(plugins: Plugins) -> None:
    class Plugin:
        def registry_check_types(self) -> list[CheckType]:
            return [kind("mine")]

    plugins.add("forgetful", Plugin())
    assert plugin_keys(plugins) == []
    errors = reported(plugins, "forgetful")["Errors"]
    assert errors[0] == "registry_check_types: not marked with @hookimpl, so never called"


def test_a_hook_with_an_unknown_argument_is_reported(plugins: Plugins) -> None:
    class Plugin:
        @hookimpl
        def registry_check_types(self, agent: Any) -> list[CheckType]:
            return [kind("mine")]

    plugins.add("wrong", Plugin())
    assert plugin_keys(plugins) == []
    (error,) = reported(plugins, "wrong")["Errors"]
    assert error.startswith("load: ")
    assert "agent" in error


def test_a_function_with_another_name_can_implement_a_hook(plugins: Plugins) -> None:
    class Plugin:
        @hookimpl(specname="registry_check_types")
        def kinds(self) -> list[CheckType]:
            return [kind("mine")]

    plugins.add("mine", Plugin())
    assert plugin_keys(plugins) == ["mine"]


# -- directories

SOURCE = """
from registry.hooks import CheckResult, CheckType, hookimpl
{imports}
__version__ = "1.2"

class Runner:
    async def run(self):
        return CheckResult("passing", KEY)

@hookimpl
def registry_check_types():
    return [CheckType(key=KEY, type_name=KEY, settings=object, create=lambda *_: Runner())]
"""


def module(key: str) -> str:
    return SOURCE.format(imports=f'KEY = "{key}"')


def test_modules_and_packages_in_a_directory_are_loaded(tmp_path: Path) -> None:
    (tmp_path / "zeta.py").write_text(module("zeta"))
    package = tmp_path / "alpha"
    package.mkdir()
    (package / "__init__.py").write_text(SOURCE.format(imports="from .names import KEY"))
    (package / "names.py").write_text('KEY = "alpha"')
    # Its name is also a module of the standard library, which must not be replaced.
    (tmp_path / "json.py").write_text(module("json"))
    for ignored in ("_private.py", ".hidden.py", "notes.txt"):
        (tmp_path / ignored).write_text("raise RuntimeError")
    (tmp_path / "data").mkdir()
    plugins = Plugins.load([tmp_path], builtins=builtins.load())
    assert plugin_keys(plugins) == ["alpha", "json", "zeta"]
    report = reported(plugins, "zeta")
    assert (report["Version"], report["Source"]) == ("1.2", str(tmp_path / "zeta.py"))
    import json

    assert json.loads("1") == 1


def test_broken_modules_are_reported_and_the_others_loaded(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "a_syntax.py").write_text("def broken(:\n")
    (tmp_path / "b_import.py").write_text("import a_module_that_nobody_has\n")
    (tmp_path / "c_exit.py").write_text("raise SystemExit(1)\n")
    (tmp_path / "d_empty.py").write_text("")
    (tmp_path / "e_good.py").write_text(module("good"))
    plugins = Plugins.load([tmp_path], builtins=builtins.load())
    assert plugin_keys(plugins) == ["good"]
    errors = {entry["Name"]: entry["Errors"] for entry in plugins.report()}
    assert "SyntaxError" in errors["a_syntax"][0]
    assert "a_module_that_nobody_has" in errors["b_import"][0]
    assert errors["c_exit"] == ["load: SystemExit: 1"]
    assert errors["d_empty"] == ["load: implements no hook; a helper module needs a leading _"]
    assert errors["e_good"] == []
    assert "plugin=b_import hook=load" in caplog.text


LAZY_OBJECT = """
class Lazy:
    def __getattribute__(self, name):
        raise RuntimeError("not configured")
settings = Lazy()
"""


@pytest.mark.parametrize(
    ("code", "error"),
    [
        pytest.param(LAZY_OBJECT, "", id="a lazy object"),
        pytest.param("def __dir__(): raise KeyError(1)", "KeyError", id="no list of names"),
        pytest.param("def __getattr__(name): raise KeyError(1)", "KeyError", id="no attributes"),
        pytest.param("from ._common import PORT", "", id="a helper"),
        pytest.param("import _common", "write: from . import _common", id="an absolute import"),
    ],
)
def test_a_module_loads_or_fails_alone(tmp_path: Path, code: str, error: str) -> None:
    (tmp_path / "_common.py").write_text("PORT = 80")
    (tmp_path / "a.py").write_text(f"{module('tried')}\n{code}\n")
    (tmp_path / "b.py").write_text(module("good"))
    plugins = Plugins.load([tmp_path], builtins=builtins.load())
    assert plugin_keys(plugins) == (["good"] if error else ["tried", "good"])
    assert error in str(plugins.load_errors().get("a"))


HOOKS_IN_A_CLASS = """
from registry.hooks import hookimpl

class Mine:
    @hookimpl
    def registry_check_types(self):
        return []
"""


@pytest.mark.parametrize(
    ("file", "code", "hint"),
    [
        ("team.py", HOOKS_IN_A_CLASS, "out of the class Mine"),
        ("team.py", f"{HOOKS_IN_A_CLASS}\nMine = Mine()", "out of the class Mine"),
        ("team/__init__.py", "from team.util import PORT", "cannot import itself by name"),
        ("team/__init__.py", "import _common", "write: from .. import _common"),
        ("team.py", "import team", "No module named 'team')"),
    ],
    ids=["a class", "an instance", "its own name", "a helper", "a library with its name"],
)
def test_a_mistake_in_a_directory_gets_its_own_hint(
    tmp_path: Path, file: str, code: str, hint: str
) -> None:
    (tmp_path / "team").mkdir()
    (tmp_path / "_common.py").touch()
    (tmp_path / file).write_text(code)
    assert hint in str(Plugins.load([tmp_path], builtins={}).load_errors()["team"])


def test_a_class_is_refused_if_its_hooks_need_an_instance() -> None:
    class Methods:
        @hookimpl
        def registry_check_types(self):
            return []

    class Static:
        @staticmethod
        @hookimpl
        def registry_check_types():
            return []

    plugins = Plugins()
    for name, plugin in {"class": Methods, "instance": Methods(), "static": Static}.items():
        plugins.add(name, plugin)
    assert plugins.running_names() == ["instance", "static"]
    assert "class Methods; name a module or an instance" in str(plugins.load_errors()["class"])


def test_directories_are_loaded_in_the_given_order(tmp_path: Path) -> None:
    for directory, key in (("second", "a"), ("first", "b")):
        (tmp_path / directory).mkdir()
        (tmp_path / directory / "plugin.py").write_text(module(key))
    plugins = Plugins.load([tmp_path / "second", tmp_path / "first"], builtins=builtins.load())
    assert plugin_keys(plugins) == ["a", "b"]


def test_a_disabled_plugin_is_not_imported(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "unwanted.py").write_text("raise RuntimeError")
    caplog.set_level(logging.INFO, "registry")
    plugins = Plugins.load(
        [tmp_path], PluginSelection(disable=("unwanted",)), builtins=builtins.load()
    )
    assert "unwanted" not in [entry["Name"] for entry in plugins.report()]
    last = plugins.report(with_disabled=True)[-1]
    assert (last["Name"], last["Disabled"]) == ("unwanted", True)
    assert plugins.disabled_features() == []
    assert "plugin disabled plugin=unwanted" in caplog.text


def test_a_missing_plugin_directory_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"plugin-dir: .*none is not a directory"):
        Plugins.load([tmp_path / "none"], builtins=builtins.load())
