"""`to-consul check` finds a blocker in exactly those files with which Consul cannot start.

The test walks all our settings, watches and checks, so it covers new ones.
"""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from registry_consul_move.to_consul.client_back import PATH

from registry.agent.checks.builtin import CHECK_TYPES
from registry.config.definition_reader import watch_parameters
from registry.config.key_table import ROOT, Key
from registry.features.from_consul.hand_back.validation import OUTPUT_FILE
from registry.testing.in_process import InProcessAgent, agent_in_process
from registry.values.watch_types import WATCH_TYPES
from support.from_consul.consul import ConsulAgent
from support.plugins.kinds import Kinds

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("consul_installed")]

Config = dict[str, Any]

SCRIPTS = {"enable_local_script_checks": True}
VALUES = {"stale": True, "passingonly": True, "always_retry": False, "state": "any"}
VALUES |= {"datacenter": "dc1", "filter": "Node == a"}


def watches() -> Iterator[Config]:
    """Yield each type, with each of its own keys, and each handler and spelling."""
    script = {"args": ["true"]}
    for kind, (_, required, optional) in WATCH_TYPES.items():
        plain = {"type": kind, **script} | ({required: "a"} if required else {})
        yield plain
        for name in watch_parameters(kind) if kind == "key" else optional:
            yield plain | {name: VALUES.get(name, "a")}
    http = {"http_handler_config": {"path": "http://127.0.0.1:1"}}
    for handler in ({"handler": "true"}, http, http | {"handler_type": "http"}, {"mine": "a"}):
        yield {"type": "nodes", **handler}
    yield {"Type": "nodes", **script}
    # A template leaves such values where a variable is not set.
    for empty in ({"token": None}, {"token": ""}, {"tag": []}, {"handler_type": ""}):
        yield {"type": "service", "service": "a", **script, **empty}


def checks() -> Iterator[Config]:
    for key in (*(each.key for each in CHECK_TYPES), "mine"):
        own = {
            "ttl": {"ttl": "1h"},
            "args": {"args": ["true"], "interval": "1h"},
            "alias_service": {"alias_service": "a"},
            "docker_container_id": {key: "a", "args": ["true"], "interval": "1h"},
        }
        address = "http://127.0.0.1:1" if key == "http" else "127.0.0.1:1"
        yield {"name": key, **own.get(key, {key: address, "interval": "1h"})}


def all_settings(section: Key = ROOT, without: tuple[str, ...] = ()) -> Config:
    """Return a file that has each key, with no value, except for the paths in `without`."""
    return {
        name: all_settings(key, without) if key.kind == "object" else None
        for name, key in section.members.items()
        if key.path not in without
    }


async def has_blocker(agent: InProcessAgent, config: Config) -> bool:
    agent.write_config("tried.json", config)
    findings = (await agent.http.get(f"{PATH}?check")).json()["Findings"]
    return any(each["Level"] == "blocker" for each in findings)


def consul_starts(root: Path, *configs: Config) -> bool:
    consul = ConsulAgent(root, arguments=(), config=SCRIPTS)
    for number, config in enumerate(configs):
        consul.write_config(f"{number}-tried.json", config)
    try:
        consul.start(wait=False)  # this returns when it has ended, or has logged that it runs
        return consul.is_running
    finally:
        consul.kill()


async def test_a_blocker_is_what_keeps_consul_from_starting(tmp_path: Path) -> None:
    files = [{"watches": [each]} for each in watches()] + [{"check": each} for each in checks()]
    data_dir = tmp_path / "data"
    plugins = {"mine": Kinds(lambda definition: print)}
    async with agent_in_process(plugins, config=SCRIPTS, arguments=(), data_dir=data_dir) as agent:
        blocked = [each for each in files if await has_blocker(agent, each)]
        assert await has_blocker(agent, all_settings())
        output = (data_dir / OUTPUT_FILE).read_text()
        known = all_settings(without=tuple(re.findall(r"invalid config key (\S+)", output)))
        assert not await has_blocker(agent, known), (data_dir / OUTPUT_FILE).read_text()

    assert consul_starts(tmp_path / "allowed", known, *(it for it in files if it not in blocked))
    for number, config in enumerate(blocked):
        assert not consul_starts(tmp_path / str(number), config), json.dumps(config)
