"""The `plugins` section: the selection of plugins, and their settings as typed values."""

from pathlib import Path
from typing import Any

import msgspec
import pytest

from registry import builtins
from registry.config.flags import AgentFlags
from registry.config.loader import plugin_selection
from registry.errors import ConfigError
from registry.hooks import CheckType, hookimpl
from registry.plugins import Plugins
from registry.plugins.settings import PluginSelection, read_settings


class Limits(msgspec.Struct, frozen=True):
    count: int = 3


class Settings(msgspec.Struct, frozen=True):
    url: str
    limits: Limits = Limits()


@pytest.mark.parametrize(
    ("given", "text"),
    [
        ({}, "plugins.settings.mine: Object missing required field `url`"),
        ({"url": 5}, "plugins.settings.mine.url: Expected `str`, got `int`"),
        ({"url": "x", "limits": {"count": "3"}}, "plugins.settings.mine.limits.count: Expected"),
        ({"uri": "x"}, "plugins.settings.mine: unknown key 'uri'; available: url, limits"),
        ("x", "plugins.settings.mine: must be an object"),
    ],
    ids=["missing", "type", "nested", "unknown", "no object"],
)
def test_invalid_settings_are_refused(given: Any, text: str) -> None:
    with pytest.raises(ConfigError) as caught:
        read_settings("mine", Settings, given)
    assert str(caught.value).startswith(text)


def test_settings_have_the_type_that_the_plugin_defines() -> None:
    read = read_settings("mine", Settings, {"url": "x", "limits": {"count": 5}})
    assert read == Settings("x", Limits(5))


def _create(settings: object, definition: Any) -> Any:
    raise NotImplementedError


class WithSettings:
    """A plugin with a check type that needs settings."""

    def __init__(self, kind: Any) -> None:
        self.kind = kind

    @hookimpl
    def registry_settings(self) -> Any:
        return self.kind

    @hookimpl
    def registry_check_types(self) -> list[CheckType]:
        return [CheckType(key="mine", type_name="mine", settings=object, create=_create)]


def test_registry_settings() -> None:
    plugins = Plugins()
    plugins.add("mine", WithSettings(Settings))
    plugins.add("easy", WithSettings(Limits))
    typed = plugins.validated_settings({"mine": {"url": "x"}})
    assert typed == {"mine": Settings("x"), "easy": Limits()}
    plugins.configure(typed)
    assert plugins.settings_of("mine") == Settings("x")


def test_a_plugin_without_required_settings_is_not_used() -> None:
    plugins = Plugins()
    plugins.add("mine", WithSettings(Settings))
    assert plugins.check_type("mine") is not None  # the configuration is not read yet
    plugins.configure(plugins.validated_settings({}))
    assert plugins.check_type("mine") is None
    plugins.configure(plugins.validated_settings({"mine": {"url": "x"}}))
    assert plugins.check_type("mine") is not None


class Counting(WithSettings):
    """Counts how often it is asked for its contributions."""

    def __init__(self, kind: Any) -> None:
        super().__init__(kind)
        self.asked = 0

    @hookimpl
    def registry_check_types(self) -> list[CheckType]:
        self.asked += 1
        return [
            CheckType(key=f"mine{self.asked}", type_name="mine", settings=object, create=_create)
        ]

    @hookimpl
    def registry_storage_engines(self) -> list[Any]:
        return []


def test_a_plugin_contributes_again_after_a_reconfiguration() -> None:
    plugins = Plugins()
    needy = Counting(Settings)
    easy = Counting(Limits)
    plugins.add("needy", needy)
    plugins.add("easy", easy)
    needed = plugins.validated_settings({"needy": {"url": "x"}})
    defaults = plugins.validated_settings({})
    plugins.configure(defaults)

    def seen() -> tuple[list[str], int]:
        return [kind.key for kind in plugins.check_types()], plugins.generation

    keys, begun = seen()
    assert keys == ["mine1"]
    plugins.configure(needed)
    assert needy.asked == 1  # asked during configure(), not at the next use
    assert seen() == (["mine1"], begun + 1)  # of `needy`, which comes first
    plugins.configure(plugins.validated_settings({"needy": {"url": "y"}}))
    plugins.configure(defaults)
    plugins.configure(needed)
    assert seen()[1] == begun + 3
    assert (needy.asked, easy.asked) == (2, 1)


def test_some_hooks_need_a_restart(
    caplog: pytest.LogCaptureFixture,
) -> None:
    plugins = Plugins()
    plugins.add("needy", Counting(Settings))
    needed = plugins.validated_settings({"needy": {"url": "x"}})
    plugins.configure(needed)
    assert plugins.needing_restart() == {}  # this is the start
    plugins.configure({})
    plugins.configure(needed)
    assert plugins.needing_restart() == {"needy": ["registry_storage_engines"]}
    (report,) = plugins.report()
    assert report["NeedsRestart"] == ["registry_storage_engines"]
    text = "plugin needs a restart for some hooks plugin=needy hooks=registry_storage_engines"
    assert text in caplog.text
    plugins.configure({})
    assert plugins.needing_restart() == {}


@pytest.mark.parametrize(
    ("given", "text"),
    [
        ({"your": {}}, "plugins.settings: there is no plugin 'your'; available: bare, mine"),
        ({"bare": {}}, "plugins.settings.bare: this plugin has no settings"),
    ],
)
def test_settings_for_unknown_plugins_are_refused(given: Any, text: str) -> None:
    class Bare:
        @hookimpl
        def registry_check_types(self) -> list[CheckType]:
            return []

    plugins = Plugins()
    plugins.add("mine", WithSettings(Settings))
    plugins.add("bare", Bare())
    with pytest.raises(ConfigError) as caught:
        plugins.validated_settings(given)
    assert str(caught.value) == text


def test_an_invalid_settings_type_is_reported() -> None:
    plugins = Plugins()
    plugins.add("mine", WithSettings(dict))
    assert plugins.validated_settings({}) == {}
    (report,) = plugins.report()
    assert report["Errors"] == [
        "registry_settings: returned <class 'dict'>, expected a subclass of msgspec.Struct"
    ]


PLUGIN = """
from registry.hooks import hookimpl
@hookimpl
def registry_check_types(): return []
"""


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    for name in ("a", "b", "c"):
        (tmp_path / f"{name}.py").write_text(PLUGIN)
    (tmp_path / "broken.py").write_text("raise RuntimeError('imported')")
    return tmp_path


def names(plugins: Plugins) -> list[str]:
    return [entry["Name"] for entry in plugins.report()[1:] if entry["Name"] in "abcbroken"]


@pytest.mark.parametrize(
    ("selection", "expected"),
    [
        (PluginSelection(disable=("broken",)), ["a", "b", "c"]),
        (PluginSelection(enable=("c", "a")), ["a", "c"]),
        (PluginSelection(disable=("broken",), order=("c",)), ["c", "a", "b"]),
        (PluginSelection(enable=("a", "b"), disable=("a",)), ["b"]),
    ],
)
def test_selection(directory: Path, selection: PluginSelection, expected: list[str]) -> None:
    plugins = Plugins.load([directory], selection, builtins=builtins.load())
    assert names(plugins) == expected
    whole = Plugins.load([directory], builtins=builtins.load())
    whole.narrow(selection)  # a selection from a later file has the same effect
    assert names(whole) == expected


def test_selecting_an_unknown_plugin_is_refused(directory: Path) -> None:
    with pytest.raises(
        ConfigError, match=r"plugins.enable: there is no plugin 'd'; available: a, "
    ):
        Plugins.load([directory], PluginSelection(enable=("d",)), builtins=builtins.load())


def test_sections_of_several_files_are_merged() -> None:
    first = 'plugins { disable = ["a"] settings { x { n = 1 } y {} } }'
    second = 'plugins { disable = ["b"] settings { x { n = 2 } } }'
    assert plugin_selection(AgentFlags(values={}, fragments=(first, second))) == PluginSelection(
        disable=("a", "b"), settings={"x": {"n": 2}, "y": {}}
    )
