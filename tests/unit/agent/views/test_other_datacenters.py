"""A cached read of another datacenter gets the last answer while that datacenter is away."""

from functools import partial
from unittest.mock import AsyncMock, Mock

import pytest

from registry.agent import reads
from registry.agent.caller import Caller
from registry.agent.result_cache import ResultCache
from registry.errors import NoLeader
from registry.state.base import ReadOptions
from registry.state.catalog.commands import Register
from registry.state.catalog.health import ServiceHealth
from registry.testing.api_server import make_facade
from registry.testing.consensus import InstantBackend
from registry.values.catalog import Service

WEB = ServiceHealth(name="web")


async def test_only_a_cached_read_outlasts_the_datacenter(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = [0.0]
    backend = InstantBackend()
    datacenters = Mock(path={"dc2": backend}.get)
    home = make_facade(datacenters=datacenters, results=ResultCache(lambda: now_s[0]))
    await backend.write(Register(node="far", address="10.0.0.1", service=Service(name="web")))
    cached = partial(reads.read, is_cached=True)
    first = await cached(Caller.of(home, "").in_datacenter("dc2"), WEB, ReadOptions())
    assert len(first.value) == 1

    monkeypatch.setattr(backend, "read", AsyncMock(side_effect=NoLeader))
    away = Caller.of(home, "").in_datacenter("dc2")
    now_s[0] = 30
    for options in (ReadOptions(), ReadOptions(min_index=first.index, wait_ms=1)):
        last = await cached(away, WEB, options)
        assert (last.value, last.known_leader) == (first.value, False)
        assert last.last_contact_ms >= 30_000

    for failing in (
        reads.read(away, WEB, ReadOptions()),
        cached(away, ServiceHealth(name="never-asked"), ReadOptions()),
        cached(away, WEB, ReadOptions(mode="stale", max_stale_ms=10_000)),
        cached(away, WEB, ReadOptions(min_index=first.index + 1, wait_ms=1)),
    ):
        with pytest.raises(NoLeader):
            await failing
