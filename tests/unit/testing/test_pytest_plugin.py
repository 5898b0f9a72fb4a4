"""The pytest fixtures for plugin authors."""

from pathlib import Path

import msgspec
import pytest
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from registry.errors import ConfigError
from registry.hooks import Change, DefinitionSource, HttpRoute, PluginContext, hookimpl
from registry.testing.change_recorder import ChangeRecorder
from registry.testing.process import wait_until
from registry.testing.pytest_plugin import StartAgent, StartCluster

PLUGIN_DIR = Path(__file__).resolve().parents[3] / "examples" / "plugins"


class Settings(msgspec.Struct, frozen=True):
    word: str = "hello"


class Speaker:
    context: PluginContext | None = None

    @hookimpl
    def registry_settings(self) -> type[Settings]:
        return Settings

    @hookimpl
    async def registry_start(self, context: PluginContext) -> None:
        self.context = context

    @hookimpl
    def registry_http_routes(self) -> list[HttpRoute]:
        return [HttpRoute(Route("/v1/speak", self.speak))]

    async def speak(self, request: Request) -> Response:
        assert self.context is not None
        return PlainTextResponse(self.context.settings.word)


def test_an_agent_with_a_plugin_of_the_test(registry_agent: StartAgent) -> None:
    agent = registry_agent(
        {"speaker": Speaker()}, config={"plugins": {"settings": {"speaker": {"word": "hi"}}}}
    )
    assert agent.client.get("/v1/speak").text == "hi"
    assert agent.report("speaker")["Errors"] == []
    agent.write_config("10-word.json", {"plugins": {"settings": {"speaker": {"word": "hey"}}}})
    wait_until(lambda: agent.client.get("/v1/speak").text == "hey", "the new settings")


class Words:
    """A configuration format in which each line is the name of a service."""

    @hookimpl
    def registry_definition_sources(self) -> list[DefinitionSource]:
        return [DefinitionSource(suffix=".words", load=self.load)]

    def load(self, path: Path, text: str) -> dict[str, object]:
        return {"services": [{"name": word} for word in text.split()]}


@pytest.mark.parametrize("content", ["web\ndb\n", b"web\ndb\n"], ids=["text", "bytes"])
def test_configuration_in_a_format_of_the_plugin(
    registry_agent: StartAgent, content: str | bytes
) -> None:
    agent = registry_agent({"words": Words()})
    agent.write_config("10-ours.words", content)
    services = "/v1/agent/services"
    wait_until(lambda: sorted(agent.client.get(services).json()) == ["db", "web"], "both services")


def test_a_second_agent_keeps_its_state(registry_agent: StartAgent, tmp_path: Path) -> None:
    registry_agent()
    agent = registry_agent(arguments=("-server", "-bootstrap"), data_dir=tmp_path)
    wait_until(lambda: bool(agent.client.get("/v1/status/leader").json()), "a leader")
    agent.client.put("/v1/kv/a", body=b"1")
    assert (tmp_path / "store").is_dir()


def test_an_error_at_the_start_of_an_agent_is_raised(registry_agent: StartAgent) -> None:
    with pytest.raises(ConfigError, match="this plugin has no settings"):
        registry_agent(
            {"mine": ChangeRecorder()}, config={"plugins": {"settings": {"mine": {"a": 1}}}}
        )


def test_changes_are_recorded(registry_agent: StartAgent, change_recorder: ChangeRecorder) -> None:
    agent = registry_agent({"recorder": change_recorder})
    agent.client.put("/v1/kv/a", body=b"1")
    change = change_recorder.wait_for_key("a")
    assert (change.kind, change.value["Value"]) == ("kv", b"1")
    assert change_recorder.changes[0].kind == "reset"
    # The agent's own registration may arrive late; the recorder must refuse only the key.
    wait_until(lambda: any(each.kind == "check" for each in change_recorder.changes), "serfHealth")
    change_recorder.refuse(1)
    agent.client.put("/v1/kv/b", body=b"2")
    change_recorder.wait_for_key("b")
    assert change_recorder.deliveries[-1] == change_recorder.deliveries[-2]
    agent.client.delete("/v1/kv/a")
    change_recorder.wait_for(lambda changes: changes[-1].value is None, "the deletion")
    assert {key: value["Value"] for key, value in change_recorder.state().items()} == {"b": b"2"}
    assert agent.report("recorder")["Errors"] == [
        "registry_change_sinks: ConnectionError: the test refuses this delivery"
    ]


async def test_the_recorder_skips_repeated_changes_and_handles_a_reset() -> None:
    recorder = ChangeRecorder()
    (sink,) = recorder.registry_change_sinks()

    def change(index: int, sequence: int, key: str, kind: str = "kv") -> Change:
        return Change(index=index, sequence=sequence, time_ms=0, kind=kind, key=key, value=index)

    first = [change(5, 0, "a"), change(5, 2, "b")]
    await sink.deliver(None, first)
    await sink.deliver(None, [*first, change(6, 0, "a")])
    assert recorder.state() == {"a": 6, "b": 5}
    assert len(recorder.changes) == 3
    await sink.deliver(None, [change(4, 0, "", "reset"), change(4, 1, "c")])
    assert recorder.state() == {"c": 4}
    with pytest.raises(AssertionError, match=r"not within 0 s: more; last were .*'c'"):
        recorder.wait_for(lambda changes: len(changes) > 9, "more", seconds=0)


@pytest.mark.slow
def test_a_cluster_of_processes(registry_cluster: StartCluster) -> None:
    cluster = registry_cluster(plugin_dirs=[PLUGIN_DIR])
    assert len(cluster.servers) == 3
    cluster.leader().client.put("/v1/kv/a", body=b"1")
    for server in cluster.servers:
        names = [each["Name"] for each in server.client.get("/v1/agent/plugins").json()]
        assert "dns_check" in names
        assert server.client.get("/v1/kv/a?raw").body == b"1"


def test_an_agent_does_not_start_without_a_required_plugin(
    registry_agent: StartAgent, tmp_path: Path
) -> None:
    (tmp_path / "broken.py").write_text("import nothing_of_this_name")
    arguments = ("-dev", f"-plugin-dir={tmp_path}")
    assert registry_agent(arguments=arguments).report("broken")["Errors"]
    with pytest.raises(ConfigError, match="required plugin 'broken' failed: load: ModuleNotFound"):
        registry_agent(arguments=arguments, config={"plugins": {"require": ["broken"]}})
