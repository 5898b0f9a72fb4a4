"""Agents in the event loop of a test that form clusters, and callers of their server ports."""

import asyncio
from base64 import b64decode
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing
from pathlib import Path
from typing import Any

from registry.agent.encryption.rules import security_rules
from registry.config.final_config import with_tls_defaults
from registry.config.former_names import with_new_names
from registry.config.merge import overlaid
from registry.config.values import AgentConfig
from registry.rpc.connection import Connection, dial
from registry.rpc.security import RpcSecurity
from registry.rpc.stream import Hello
from registry.testing.in_process import InProcessAgent, agent_in_process


def config_of(keys: Mapping[str, Any]) -> AgentConfig:
    """Return the configuration with these keys, in any spelling. No rule is applied."""
    return overlaid(AgentConfig(), with_tls_defaults(with_new_names(keys)))


def security_of(keys: Mapping[str, Any]) -> RpcSecurity:
    """Return the security of an agent with these configuration keys."""
    config = config_of(keys)
    ring = [b64decode(config.encrypt)] if config.encrypt else []
    security = RpcSecurity(security_rules(config), lambda: ring, tuple, asyncio.Event())
    security.keys_loaded.set()
    return security


def member(
    data_dir: Path,
    keys: Mapping[str, Any],
    joins: InProcessAgent | None,
    plugins: Mapping[str, object] | None = None,
) -> AbstractAsyncContextManager[InProcessAgent]:
    """Return an agent that is named like its directory."""
    config = {"node_name": data_dir.name, "leave_on_terminate": False, **keys}
    if joins is not None:
        other = joins.node.config
        config["start_join"] = [f"{other.advertise_addr}:{other.ports.serf_lan}"]
    return agent_in_process(plugins, config=config, arguments=(), data_dir=data_dir)


@asynccontextmanager
async def connected(
    agent: InProcessAgent, security: RpcSecurity, nonce: str = ""
) -> AsyncIterator[Connection]:
    """Connect to the server port, and claim to be a server."""
    hello = Hello("dc1", "caller", server_id="an-id", nonce=nonce)
    address = f"127.0.0.1:{agent.node.config.ports.server}"
    with closing(await dial(address, hello, security=security)) as connection:
        yield connection
