"""A source of definitions that hangs or returns wrong values holds up no other file."""

import json
import threading
from datetime import date
from pathlib import Path
from typing import Any

import pytest

from registry.hooks import DefinitionSource, hookimpl
from support.access.guarded import guarded_agent
from support.timing.waiting import until


class Hanging:
    def __init__(self) -> None:
        self.may_answer = threading.Event()
        self.hung = 0

    def load(self, path: Path, text: str) -> Any:
        if "hangs" in text:
            self.hung += 1
            self.may_answer.wait(120)
        return json.loads(text)

    @hookimpl
    def registry_definition_sources(self) -> list[DefinitionSource]:
        return [DefinitionSource(suffix=each, load=self.load) for each in (".mine", ".ours")]


async def test_files_that_hang_hold_up_no_other_file(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("registry.plugins.definition_sources.READ_LIMIT_S", 1.0)
    source = Hanging()
    async with guarded_agent({"mine": source}, auto_reload_config=False) as agent:

        async def services_after(file: str, name: str) -> set[str]:
            agent.agent.write_config(file, {"service": {"name": name}})
            await agent.send("PUT agent/reload")
            return set(await agent.ok("GET agent/services"))

        for number in range(5):
            agent.agent.write_config(f"{number}.mine", {"service": {"name": f"hangs-{number}"}})
        assert "4.mine: plugin mine failed" in (await agent.send("PUT agent/reload")).text
        assert "4.mine: plugin mine still hangs" in (await agent.send("PUT agent/reload")).text
        assert "took longer than 0.5 s" in str(agent.agent.report("mine")["Errors"])

        assert await services_after("a.json", "web") == {"web"}
        assert await services_after("0.mine", "corrected") == {"web", "corrected"}
        assert source.hung == 5

        async def has_all() -> bool:
            return len(await services_after("a.json", "web")) == 6

        source.may_answer.set()
        await until(has_all, "the files whose calls have ended")


async def test_the_formats_of_one_plugin_share_the_time_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("registry.plugins.definition_sources.READ_LIMIT_S", 1.0)
    source = Hanging()
    async with guarded_agent({"mine": source}, auto_reload_config=False) as agent:
        for file in "a.mine", "b.ours":
            agent.agent.write_config(file, {"service": {"name": "hangs"}})
        await agent.send("PUT agent/reload")
        source.may_answer.set()
        assert "took longer than 0.5 s" in str(agent.agent.report("mine")["Errors"])


async def test_no_file_waits_if_all_threads_of_the_source_hang(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("registry.plugins.definition_sources.READ_LIMIT_S", 1.0)
    monkeypatch.setattr("registry.plugins.workers.WORKERS_MAX", 1)
    source = Hanging()
    async with guarded_agent({"mine": source}, auto_reload_config=False) as agent:
        for file in "a.mine", "b.mine":
            agent.agent.write_config(file, {"service": {"name": "hangs"}})
        text = (await agent.send("PUT agent/reload")).text
        source.may_answer.set()
        assert "b.mine: plugin mine hangs on too many files" in text


@pytest.mark.parametrize(
    ("result", "error"),
    [
        ({"service": {"name": "a", "meta": {80: "web"}}}, "the key 80, which must be a string"),
        ({True: "what YAML makes of `on`"}, "the key True, which must be a string"),
        ({"service": {"name": "a", "tags": {"blue"}}}, "tags must be a list, not set"),
        ({"service": {"name": date(2020, 1, 1)}}, "name must be a string, not date"),
    ],
    ids=["number as a key", "boolean as a key", "set", "date"],
)
async def test_a_value_that_json_lacks_makes_only_its_file_faulty(
    result: object, error: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Hanging, "load", lambda self, path, text: result)
    async with guarded_agent({"mine": Hanging()}, auto_reload_config=False) as agent:
        agent.agent.write_config("a.mine", {})
        agent.agent.write_config("b.json", {"service": {"name": "web"}})
        assert error in (await agent.send("PUT agent/reload")).text
        assert set(await agent.ok("GET agent/services")) == {"web"}
