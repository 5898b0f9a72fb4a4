"""Calls the methods of the Consul bridge in process, without a connection."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

from registry_consul_bridge import codec, methods
from registry_consul_bridge.caller import Caller
from registry_consul_bridge.memory import Memory

from registry.testing.in_process import InProcessAgent, agent_in_process
from support.plugins.plugin_context import ContextKeeper


def caller() -> Caller:
    return Caller("192.0.2.7", Memory(lambda **sizes: None))


@dataclass(frozen=True)
class Bridge:
    agent: InProcessAgent
    keeper: ContextKeeper

    async def call(self, method: str, /, **arguments: Any) -> Any:
        """Return the decoded reply. Raises `CallError`."""
        given = codec.encode(arguments)
        return codec.decode(await methods.answer(self.keeper.context, caller(), method, given))


@asynccontextmanager
async def bridged(config: Mapping[str, Any] | None = None) -> AsyncIterator[Bridge]:
    """Run a development agent until the block ends."""
    keeper = ContextKeeper()
    async with agent_in_process({"keeper": keeper}, config=config) as agent:
        yield Bridge(agent, keeper)
