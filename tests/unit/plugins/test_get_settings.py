"""Hooks without a context read the plugin's settings with `get_settings`, from their first call."""

import json
from collections import defaultdict
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from registry import hooks
from registry.errors import ConfigError
from registry.hooks import hookimpl
from registry.plugins import Plugins
from registry.plugins.dry_run import try_out
from registry.testing.in_process import agent_in_process


class Required(msgspec.Struct):
    word: str


class WithDefault(Required):
    word: str = "default"


GetSettings = Callable[[], Required]


class Plugin:
    """Records the settings that each of its functions has seen."""

    def __init__(self, kind: type[Required]) -> None:
        self.kind = kind
        self.seen: dict[str, set[str]] = defaultdict(set)

    def _noting(self, name: str, get_settings: GetSettings, make: Callable[[], object]) -> Any:
        def function(*arguments: object) -> object:
            self.seen[name].add(get_settings().word)
            return make()

        return function

    async def run(self) -> hooks.CheckResult:
        return hooks.CheckResult("passing")

    @hookimpl
    def registry_settings(self) -> type[Required]:
        return self.kind

    @hookimpl
    def registry_storage_engines(self, get_settings: GetSettings) -> list[hooks.StorageEngine]:
        open_store = self._noting("store", get_settings, hooks.MemoryStore)
        return [hooks.StorageEngine(name="mine", open=open_store, durable=False)]

    @hookimpl
    def registry_check_types(self, get_settings: GetSettings) -> list[hooks.CheckType]:
        create = self._noting("check", get_settings, lambda: self)
        return [hooks.CheckType(key="mine", type_name="mine", settings=str, create=create)]

    @hookimpl
    def registry_watch_handlers(self, get_settings: GetSettings) -> list[hooks.WatchHandler]:
        create = self._noting("watch", get_settings, lambda: lambda index, data: None)
        return [hooks.WatchHandler(key="mine", settings=str, create=create)]

    @hookimpl
    def registry_definition_sources(
        self, get_settings: GetSettings
    ) -> list[hooks.DefinitionSource]:
        load = self._noting(
            "file", get_settings, lambda: {"service": {"name": get_settings().word}}
        )
        return [hooks.DefinitionSource(suffix=".mine", load=load)]


def settings_text(word: str) -> str:
    return json.dumps({"plugins": {"settings": {"mine": {"word": word}}}})


@pytest.mark.parametrize(("kind", "suffix"), [(Required, ".json"), (WithDefault, ".other")])
async def test_the_four_hooks_see_the_effective_settings(
    tmp_path: Path, kind: type[Required], suffix: str
) -> None:
    source = hooks.DefinitionSource(suffix=".other", load=lambda path, text: json.loads(text))
    other = SimpleNamespace(registry_definition_sources=hookimpl(lambda: [source]))
    plugin = Plugin(kind)
    (tmp_path / "a.mine").write_text("a service")
    settings = tmp_path / f"z{suffix}"
    settings.write_text(settings_text("first"))
    config = {
        "auto_reload_config": False,
        "storage_engine": "mine",
        "check": {"name": "c", "interval": "1s", "mine": "x"},
        "watches": [{"type": "nodes", "mine": "x"}],
    }
    arguments = ("-dev", f"-config-dir={tmp_path}")
    plugins = {"mine": plugin, "other": other}
    async with agent_in_process(plugins, config=config, arguments=arguments) as agent:
        assert plugin.seen == {name: {"first"} for name in ("store", "check", "watch", "file")}
        for text, is_valid in ((settings_text("second"), True), ("{broken", False)):
            settings.write_text(text)
            assert (await agent.http.put("/v1/agent/reload")).is_success == is_valid
            assert list((await agent.http.get("/v1/agent/services")).json()) == ["second"]
        assert plugin.seen["watch"] == {"first", "second"}


def test_without_an_agent_the_defaults_apply() -> None:
    with closing(Plugins()) as plugins:
        plugins.add("mine", plugin := Plugin(WithDefault))
        try_out(plugins)
    assert plugin.seen == {"store": {"default"}}


def test_a_missing_setting_is_named_and_is_no_fault_of_the_plugin() -> None:
    with closing(Plugins()) as plugins:
        plugins.add("mine", Plugin(Required))
        try_out(plugins)
        with pytest.raises(ConfigError, match=r"plugins\.settings\.mine.*word"):
            plugins.definition_sources()[0].load(Path("a.mine"), "")
        assert plugins.report()[0]["Errors"] == []
