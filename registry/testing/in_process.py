"""A complete agent in the event loop of the test, on free ports, with plugins from the test.

    async with agent_in_process({"mine": MyPlugin()}) as agent:
        answer = await agent.http.get("/v1/kv/a")

It is the agent that `registry agent -dev` runs, without signal handlers and logging setup. `config`
takes everything that a configuration file can contain, including settings of plugins.
"""

import asyncio
import json
import tempfile
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx

from registry import builtins
from registry.agent.node import AgentNode
from registry.agent.process.logs import LogTap
from registry.agent.process.startup import AgentStartup, prepare
from registry.config.flags import parse_agent_flags
from registry.config.loader import plugin_selection, preview_plugin_settings
from registry.http.front_ends import front_ends
from registry.plugins import Plugins
from registry.plugins.settings import PluginSelection
from registry.testing.plain_http import plain_client
from registry.testing.ports import free_ports
from registry.testing.process import PORT_NAMES

#: Time limit for the start of an agent, in seconds.
START_LIMIT_S = 20.0


@dataclass(frozen=True, slots=True)
class InProcessAgent:
    """A running agent: its node, an HTTP client, its plugins and its configuration directory."""

    node: AgentNode
    http: httpx.AsyncClient
    plugins: Plugins
    config_dir: Path

    def report(self, name: str) -> dict[str, Any]:
        """Return the entry of one plugin in `/v1/agent/plugins`."""
        (entry,) = [entry for entry in self.plugins.report() if entry["Name"] == name]
        return entry

    def write_config(self, name: str, content: object) -> None:
        """Write a file into the configuration directory; the agent loads it automatically.

        Text and bytes are written unchanged, other values as JSON.
        """
        if not isinstance(content, str | bytes):
            content = json.dumps(content)
        # Write and rename, so that the agent never reads half a file.
        beside = self.config_dir.with_name(f"{self.config_dir.name}.new")
        beside.write_bytes(content.encode() if isinstance(content, str) else content)
        beside.replace(self.config_dir / name)


@asynccontextmanager
async def agent_in_process(
    plugins: Mapping[str, object] | None = None,
    *,
    config: Mapping[str, Any] | None = None,
    arguments: Sequence[str] = ("-dev",),
    data_dir: Path | None = None,
) -> AsyncIterator[InProcessAgent]:
    """Run an agent with these plugins, by name, until the block ends.

    An installed plugin with the same name is not loaded. With `data_dir` and `arguments` such as
    `("-server", "-bootstrap")`, the agent keeps its state from one block to the next. Raises
    `ConfigError` for a configuration that `registry agent` would refuse.
    """
    with tempfile.TemporaryDirectory(prefix="registry-agent-") as directory:
        config_dir = Path(directory)
        settings = {
            "node_name": "test-node",
            "bind_addr": "127.0.0.1",
            "ports": dict(zip(PORT_NAMES, free_ports(len(PORT_NAMES)), strict=True)),
            "performance": {"raft_multiplier": 1},
            **({"data_dir": str(data_dir)} if data_dir else {}),
            **(config or {}),
        }
        (config_dir / "00-test.json").write_text(json.dumps(settings))
        flags = parse_agent_flags([*arguments, f"-config-dir={config_dir}"])
        replaced = PluginSelection(dirs=plugin_selection(flags).dirs, disable=tuple(plugins or ()))
        directories = [Path(path) for path in flags.plugin_dirs]
        builtins.register_state()
        loaded_plugins = Plugins.load(directories, replaced, builtins=builtins.load())
        for name, plugin in (plugins or {}).items():
            loaded_plugins.add(name, plugin, source="test")
        preview_plugin_settings(flags, loaded_plugins)
        loaded = prepare(flags, loaded_plugins)
        node = AgentNode(AgentStartup(flags, loaded_plugins, loaded), front_ends(), LogTap())
        async with asyncio.TaskGroup() as group:
            running = group.create_task(node.run())
            await _serving(node, running)
            url = f"http://127.0.0.1:{loaded.config.ports.http}"
            async with plain_client(url) as http:
                try:
                    yield InProcessAgent(node, http, loaded_plugins, config_dir)
                finally:
                    node.stop("the test ends")


async def _serving(node: AgentNode, running: asyncio.Task[None]) -> None:
    async with asyncio.timeout(START_LIMIT_S), asyncio.TaskGroup() as group:
        started = group.create_task(_wait(node.running))
        await asyncio.wait((started, running), return_when=asyncio.FIRST_COMPLETED)
        started.cancel()


async def _wait(event: asyncio.Event) -> None:
    await event.wait()
