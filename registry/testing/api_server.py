"""Runs the HTTP API on a free port, backed by an `AgentFacade` whose parts the test chooses."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import cache
from typing import Any

from registry import builtins
from registry.agent.facade import (
    AgentFacade,
    CatalogSync,
    OwnServer,
    ProcessControl,
    Reloads,
    Servers,
)
from registry.agent.process.listen_sockets import ListenAddress
from registry.agent.protocols import Backend, Datacenters
from registry.agent.result_cache import ResultCache
from registry.agent.views.view import Views
from registry.calls.datacenters import DatacenterServers
from registry.config.reload_plan import ReloadReport
from registry.config.values import AgentConfig
from registry.errors import NotFound, Unavailable
from registry.http.connections.deadlines import Deadlines
from registry.http.dispatch.pipeline import RequestPipeline
from registry.http.server import HttpServer
from registry.plugins import Plugins
from registry.plugins.record import BUILTIN
from registry.server.reads.cache_validator import CacheValidator
from registry.testing.consensus import InstantBackend
from registry.values.coordinates import Coordinate
from registry.values.encryption.fingerprints import Fingerprints
from registry.values.encryption.gossip_keys import KeyOperation, PoolKeys
from registry.values.members import Member

NODE_ID = "11111111-2222-3333-4444-555555555555"


class OneMember:
    """A gossip pool with only this node."""

    def __init__(self, name: str = "node1") -> None:
        self._member = Member(name=name, address="127.0.0.1", port=8301, tags={"role": "consul"})

    def members(self, *, wan: bool = False) -> list[Member]:
        return [self._member]

    def local_member(self) -> Member:
        return self._member

    def coordinate(self) -> Coordinate:
        return Coordinate()

    def statistics(self, *, wan: bool = False) -> dict[str, str]:
        return {} if wan else {"members": "1"}

    async def join(self, address: str, *, wan: bool = False) -> int:
        if " " in address:
            raise Unavailable(f"Failed to resolve {address}: no such host")
        if address == "localhost":
            raise Unavailable("Failed to join ::1: refused; Failed to join 127.0.0.1: refused")
        raise Unavailable(f"Failed to join {address}: connection refused")

    async def follow(self, addresses: Sequence[str]) -> int:
        return 0

    async def force_leave(self, node: str, *, prune: bool = False, wan: bool = False) -> None:
        raise NotFound(f"No node found with name '{node}'")

    async def fingerprints(self) -> dict[str, Fingerprints]:
        return {}

    async def keys(
        self, operation: KeyOperation, key: bytes = b"", *, relay_factor: int = 0, token: str = ""
    ) -> list[PoolKeys]:
        return []


class NoDatacenters:
    """`Datacenters` for an agent that knows only its own datacenter."""

    def path(self, name: str) -> Backend | None:
        return None

    async def known(self) -> list[DatacenterServers]:
        return []


async def _nothing(*ignored: object) -> None:
    """A no-op for the facade's callbacks."""


async def _nothing_changed() -> ReloadReport:
    return ReloadReport()


def builtin_plugins() -> Plugins:
    """Return the built-in features, without any installed plugin."""
    builtins.register_state()
    plugins = Plugins()
    for name, plugin in builtins.load().items():
        plugins.add(name, plugin, source=BUILTIN)
    return plugins


#: One shared instance for tests that add no plugin, because registering the features is slow.
shared_builtin_plugins = cache(builtin_plugins)


def make_facade(
    *,
    backend: Backend | None = None,
    config: AgentConfig | None = None,
    local: Any = None,
    plugins: Any = None,
    views: Views | None = None,
    results: ResultCache | None = None,
    datacenters: Datacenters | None = None,
    sync_local: Callable[..., Awaitable[None]] = _nothing,
    cache_validator: CacheValidator | None = None,
    **more: Any,
) -> AgentFacade:
    """Return a facade of agent "node1" in dc1. Missing parts get the simplest implementation."""
    backend = backend or InstantBackend()
    return AgentFacade(
        config=config or AgentConfig(node_name="node1"),
        node_name="node1",
        node_id=NODE_ID,
        local=local,
        membership=more.pop("membership", None) or OneMember(),
        plugins=plugins or shared_builtin_plugins(),
        servers=Servers(
            backend,
            datacenters or NoDatacenters(),
            views or Views(backend),
            results or ResultCache(),
        ),
        sync=CatalogSync(sync_local),
        own_server=OwnServer(_nothing, cache_validator=cache_validator),
        process=ProcessControl(more.pop("leave", _nothing)),
        reloads=Reloads(more.pop("reload", _nothing_changed)),
        **more,
    )


@asynccontextmanager
async def serving(
    facade: AgentFacade,
    *,
    deadlines: Deadlines | None = None,
    request_pipeline: RequestPipeline | None = None,
) -> AsyncIterator[HttpServer]:
    """Serve the API on 127.0.0.1 at `server.port` until the block ends."""
    listeners = [ListenAddress("127.0.0.1", 0)]
    server = HttpServer(
        facade,
        listeners=listeners,
        deadlines=deadlines,
        request_pipeline=request_pipeline,
    )
    await server.start()
    try:
        yield server
    finally:
        await server.stop()
