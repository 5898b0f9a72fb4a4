"""What plugins learn about their agent, and their client for its HTTP API."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from registry.agent.facade import RightsSource
from registry.config.discovery import JOIN_KEYS
from registry.config.values import AgentConfig, Tokens
from registry.plugins.lifecycle import AgentFacts
from registry.values.discovery import shown_join

if TYPE_CHECKING:
    from httpx import AsyncClient

#: A blocking query may take ten minutes, plus jitter.
CLIENT_TIMEOUT_S = 660.0

_ANY_ADDRESS = {"0.0.0.0": "127.0.0.1", "::": "::1", "": "127.0.0.1"}


def agent_facts(
    config: AgentConfig, node_id: str, data_dir: Path | None, resolver: RightsSource | None = None
) -> AgentFacts:
    shown = replace(config, encrypt="", acl=replace(config.acl, tokens=Tokens()))
    shown = replace(shown, **{key: (*map(shown_join, getattr(config, key)),) for key in JOIN_KEYS})
    return AgentFacts(
        node_name=config.node_name,
        node_id=node_id,
        datacenter=config.datacenter,
        is_server=config.server,
        config=msgspec.to_builtins(shown),
        make_client=partial(local_client, config),
        data_dir=data_dir,
        rights=resolver.rights if resolver else None,
    )


def local_client(config: AgentConfig) -> AsyncClient:
    """Return a client for this agent's HTTP API, over TCP if possible."""
    import httpx  # late: only plugins need it

    addresses = config.listen_addresses("http")
    timeout = httpx.Timeout(10.0, read=CLIENT_TIMEOUT_S)
    for address in addresses:
        if not address.startswith("unix://"):
            host = _ANY_ADDRESS.get(address, address)
            name = f"[{host}]" if ":" in host else host
            return httpx.AsyncClient(
                base_url=f"http://{name}:{config.ports.http}", timeout=timeout, trust_env=False
            )
    path = addresses[0].removeprefix("unix://") if addresses else ""
    return httpx.AsyncClient(
        base_url="http://unix",
        transport=httpx.AsyncHTTPTransport(uds=path),
        timeout=timeout,
    )
