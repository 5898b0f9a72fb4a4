"""Discovery providers: how they are validated, refused, and kept from showing credentials."""

import json
import re
from collections.abc import Mapping
from pathlib import Path
from unittest.mock import Mock

import pytest

from registry.agent.gossip.discovery import discover
from registry.agent.plugin_facts import agent_facts
from registry.config.loader import LoadedConfig, load_config
from registry.config.reload_plan import plan_reload
from registry.errors import ConfigError, Unavailable
from registry.hooks import DiscoveryFailed, DiscoveryProvider, hookimpl
from registry.http.schemas.debug_config import debug_config
from registry.plugins import Plugins
from registry.testing.process import wait_until
from registry.testing.pytest_plugin import StartAgent
from registry.values.telemetry.recorder import NullRecorder
from tools.docs.manual import DOCS


def find(arguments: Mapping[str, str]) -> object:
    if arguments["then"] == "text":
        return "10.0.0.1"
    kind = DiscoveryFailed if arguments["then"] == "fail" else OSError
    raise kind(f"the key\n{arguments['api_key']} is wrong")


def validate(arguments: Mapping[str, str]) -> list[str]:
    if "then" not in arguments:
        raise DiscoveryFailed("give then")
    return ["it is slow"]


class Cloud:
    @hookimpl
    def registry_discovery_providers(self) -> list[DiscoveryProvider]:
        return [DiscoveryProvider(name="cloud", discover=find, validate=validate)]


def with_cloud() -> Plugins:
    plugins = Plugins()
    plugins.add("mine", Cloud())
    return plugins


def load(*arguments: str) -> LoadedConfig:
    return load_config(["-dev", *arguments], with_cloud())


def test_registry_discovery_providers(registry_agent: StartAgent, tmp_path: Path) -> None:
    """The example of the guide makes one agent join another."""
    guide = (DOCS / "plugin-recipes.md").read_text()
    (code,) = re.findall(r"```python\n(# peers_file\.py\n.*?)```", guide, re.DOTALL)
    (tmp_path / "peers_file.py").write_text(code)
    first = registry_agent()
    member = first.client.get("/v1/agent/self").json()["Member"]
    (tmp_path / "peers").write_text(f"{member['Addr']}:{member['Port']}\n")
    join = f"-retry-join=provider=file path={tmp_path / 'peers'}"
    client = (f"-data-dir={tmp_path / 'data'}", "-node=second")  # a server would found a cluster
    registry_agent(arguments=(*client, f"-plugin-dir={tmp_path}", join))
    wait_until(lambda: len(first.client.get("/v1/agent/members").json()) == 2, "two members")


@pytest.mark.parametrize("flag", ["retry-join", "retry-join-wan", "join"])
@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("provider=k8s", "make archive WITH='./plugins/registry-cloud-join[k8s]'"),
        ("provider=linode", '"Finding agents to join" in `registry docs plugin-recipes`'),
        ("provider=cloud", "provider cloud: give then"),
        ('provider=cloud then="', "cannot read the argument"),
    ],
)
def test_what_cannot_work_is_refused(flag: str, text: str, reason: str) -> None:
    with pytest.raises(ConfigError, match=re.escape(reason)) as caught:
        load(f"-{flag}={text} api_token=hunter2")
    assert "hunter2" not in str(caught.value)


def test_the_warnings_of_a_provider_name_the_key() -> None:
    assert (
        "retry_join: provider cloud: it is slow"
        in load("-retry-join=provider=cloud then=x").warnings
    )


def test_reports_of_the_configuration_hide_credentials() -> None:
    flags = ("retry-join", "retry-join-wan", "join", "join-wan")
    loaded = load(*(f"-{flag}=provider=cloud then=x api_key=hunter2" for flag in flags))
    shown = debug_config(loaded.config)
    assert shown["RetryJoinLAN"] == ["provider=cloud then=hidden api_key=hidden"]
    for_plugins = agent_facts(
        loaded.config, "", None, NullRecorder(), Mock(), Mock(), Mock(), Mock()
    ).config
    assert "hunter2" not in json.dumps([shown, plan_reload(load(), loaded).plain()])
    assert "hunter2" not in repr(for_plugins)


@pytest.mark.parametrize(
    ("then", "reason"),
    [
        ("fail", "address: the key hidden is wrong"),
        ("crash", "OSError: the key hidden is wrong"),
        ("text", "returned str, expected a list"),
    ],
)
async def test_failures_hide_credentials(
    then: str, reason: str, caplog: pytest.LogCaptureFixture
) -> None:
    plugins = with_cloud()
    with pytest.raises(Unavailable, match=reason):
        await discover(f"provider=cloud then={then} api_key=hunter2", plugins.discovery_providers())
    assert "hunter2" not in f"{caplog.text}{plugins.report()}"
    assert plugins.report()[0]["ErrorCount"] == (then != "fail")
