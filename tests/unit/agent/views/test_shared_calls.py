"""Equal reads of a configuration that begin together share one call to a server."""

import asyncio
from unittest.mock import Mock

from registry.agent.caller import Caller
from registry.agent.reads import read
from registry.features.appconfig.serve.sources_query import ReadSources
from registry.state.base import Query, ReadOptions, ReadResult
from registry.testing.api_server import make_facade
from registry.testing.consensus import InstantBackend


class Counting(InstantBackend):
    reads = 0

    async def read(self, query: Query, options: ReadOptions, token: str = "") -> ReadResult:
        self.reads += 1
        return await super().read(query, options)


async def test_each_datacenter_gets_one_call() -> None:
    backends = {name: Counting() for name in ("dc1", "dc2", "dc3")}
    home = make_facade(backend=backends["dc1"], datacenters=Mock(path=backends.get))
    of_requests = [Caller.of(home, "").in_datacenter(name) for name in backends for _ in range(5)]
    query = ReadSources(app="web")
    await asyncio.gather(*(read(caller, query, ReadOptions()) for caller in of_requests))
    assert [each.reads for each in backends.values()] == [1, 1, 1]
