"""Which parts of a running agent a reload touches."""

import asyncio
import itertools

import pytest

from registry.agent.watches.manager import Watches
from registry.http.server import HttpServer
from registry.testing.in_process import agent_in_process
from support.timing.waiting import until


@pytest.mark.parametrize(
    ("edit", "parts"),
    [
        pytest.param({}, [], id="service"),
        pytest.param({"node_meta": {"a": "b"}}, ["http"], id="key"),
        pytest.param({"watches": [{"type": "nodes", "args": ["true"]}]}, ["watches"], id="watch"),
    ],
)
async def test_an_edit_touches_changed_parts_and_a_request_all(
    monkeypatch: pytest.MonkeyPatch, edit: dict[str, object], parts: list[str]
) -> None:
    touched: list[str] = []
    async with agent_in_process() as agent, asyncio.timeout(30):
        monkeypatch.setattr(HttpServer, "configure", lambda *_: touched.append("http"))
        monkeypatch.setattr(Watches, "replace", lambda *_: touched.append("watches"))
        agent.write_config("web.json", {"service": {"name": "web"}, **edit})
        index = "0"
        while not (found := await agent.http.get(f"/v1/catalog/service/web?index={index}")).json():
            index = found.headers["X-Consul-Index"]
        assert touched == parts
        await agent.http.put("/v1/agent/reload")
        assert touched == [*parts, "http", "watches"]


async def test_a_change_that_needs_a_restart_is_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    async with agent_in_process() as agent:
        agent.write_config("acl.json", {"acl": {"enabled": True}})
        (await agent.http.put("/v1/agent/reload")).raise_for_status()
    levels = [each.levelname for each in caplog.records if "needs restart" in each.getMessage()]
    assert levels == ["WARNING"]


async def test_each_reload_reports_a_pending_restart(caplog: pytest.LogCaptureFixture) -> None:
    async with agent_in_process() as agent:
        agent.write_config("dns.json", {"plugins": {"disable": ["dns"]}})
        await agent.http.put("/v1/agent/reload")
        caplog.clear()
        again = (await agent.http.put("/v1/agent/reload")).json()
        assert (again["Items"], again["PendingRestart"]) == ([], ["plugins.disable"])
        assert "a restart is pending for: plugins.disable" in caplog.text
        (agent.config_dir / "dns.json").unlink()
        await agent.http.put("/v1/agent/reload")
        assert (await agent.http.put("/v1/agent/reload")).text == ""


async def test_a_reload_logs_only_new_warnings(caplog: pytest.LogCaptureFixture) -> None:
    async with agent_in_process() as agent:
        agent.write_config("a.json", {"reconnect_timeout": "1h"})
        for _ in range(2):
            (await agent.http.put("/v1/agent/reload")).raise_for_status()
    assert caplog.text.count("reconnect_timeout is below 8h") == 1


TEMPLATE_PLUGIN = """
from pathlib import Path
from registry.hooks import WatchHandler, hookimpl

def create(path, watch):
    template = Path(path).read_text()
    return lambda index, data: Path(path + ".out").write_text(template)

@hookimpl
def registry_watch_handlers():
    return [WatchHandler(key="template", settings=str, create=create)]
"""


async def test_only_a_requested_reload_creates_a_plugins_handler_again(tmp_path):
    (tmp_path / "template.py").write_text(TEMPLATE_PLUGIN)
    template, output = tmp_path / "t", tmp_path / "t.out"
    template.write_text("old")
    watch = {"type": "key", "key": "a", "template": str(template)}

    async def next_output():
        output.write_text("")
        await agent.http.put("/v1/kv/a", content=str(next(values)))
        await until(output.read_text, "the handler's call")
        return output.read_text()

    values = itertools.count()
    arguments = ["-dev", f"-plugin-dir={tmp_path}"]
    async with agent_in_process(arguments=arguments, config={"watches": [watch]}) as agent:
        assert await next_output() == "old"
        template.write_text("new")
        other = {"type": "key", "key": "b", "args": ["touch", str(tmp_path / "applied")]}
        await agent.http.put("/v1/kv/b")
        agent.write_config("other.json", {"watches": [other]})
        await until((tmp_path / "applied").exists, "the reload after the edit")
        assert await next_output() == "old"
        (await agent.http.put("/v1/agent/reload")).raise_for_status()
        assert await next_output() == "new"
