"""What plugins learn about their agent, and their client for its HTTP API."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec.structs import replace

from registry.agent.protocols import RightsSource
from registry.config.discovery import JOIN_KEYS
from registry.config.tls import dialling_context
from registry.config.values import AgentConfig, Tokens
from registry.plugin_api import Api, PluginStore
from registry.plugins.lifecycle import AgentFacts, SendCall
from registry.values.discovery import shown_join
from registry.values.recorder import Recorder

if TYPE_CHECKING:
    from httpx import AsyncClient

#: A blocking query may take ten minutes, plus jitter.
CLIENT_TIMEOUT_S = 660.0

_ANY_ADDRESS = {"0.0.0.0": "127.0.0.1", "::": "::1", "": "127.0.0.1"}


def agent_facts(
    current: Callable[[], AgentConfig],
    node_id: str,
    data_dir: Path | None,
    recorder: Recorder,
    api_of: Callable[[str], Api],
    store_of: Callable[[str], PluginStore],
    send_call: SendCall,
    resolver: RightsSource | None = None,
) -> AgentFacts:
    """`current` returns the configuration, which reloads change."""
    config = current()
    shown = replace(config, encrypt="", acl=replace(config.acl, tokens=Tokens()))
    shown = replace(shown, **{key: (*map(shown_join, getattr(config, key)),) for key in JOIN_KEYS})
    return AgentFacts(
        node_name=config.node_name,
        node_id=node_id,
        datacenter=config.datacenter,
        is_server=config.server,
        config=msgspec.to_builtins(shown),
        api_of=api_of,
        store_of=store_of,
        make_client=partial(local_client, current),
        data_dir=data_dir,
        recorder=recorder,
        send_call=send_call,
        rights=resolver.rights if resolver else None,
    )


class _OwnTls(ssl.SSLContext):
    """For the agent's own HTTPS port. Each connection shows the newest certificate of that port."""

    current: Callable[[], AgentConfig]

    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        """Reads files. httpx calls the method of a subclass in a thread."""
        context = dialling_context(self.current(), "https")
        context.verify_mode = (
            ssl.CERT_NONE
        )  # the agent holds the port; its certificate has any name
        return context.wrap_bio(*arguments, **options)


def local_client(current: Callable[[], AgentConfig]) -> AsyncClient:
    """Return a client for this agent's HTTP API, without TLS and over TCP if possible."""
    import httpx  # late: only plugins need it

    config, tls = current(), _OwnTls(ssl.PROTOCOL_TLS_CLIENT)
    tls.current = current
    scheme = "http" if config.listen_addresses("http") else "https"
    addresses = config.listen_addresses(scheme)
    timeout = httpx.Timeout(10.0, read=CLIENT_TIMEOUT_S)
    for address in addresses:
        if not address.startswith("unix://"):
            host = _ANY_ADDRESS.get(address, address)
            name = f"[{host}]" if ":" in host else host
            url = f"{scheme}://{name}:{getattr(config.ports, scheme)}"
            return httpx.AsyncClient(base_url=url, verify=tls, timeout=timeout, trust_env=False)
    path = addresses[0].removeprefix("unix://") if addresses else ""
    return httpx.AsyncClient(
        base_url=f"{scheme}://unix",
        transport=httpx.AsyncHTTPTransport(uds=path, verify=tls),
        timeout=timeout,
    )
