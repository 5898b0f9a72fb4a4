"""Totals for the overview of the web UI."""

import pytest

from registry.features.console.endpoints import overview
from registry.features.console.state import overview as queries
from registry.http.endpoints import kv
from registry.state.catalog.commands import Register
from registry.state.kv import KvSet
from registry.testing.api_server import make_facade
from registry.testing.handlers import Handlers
from registry.values.catalog import Service

SUMMARY = "/v1/internal/ui/summary"


async def test_counts() -> None:
    api = Handlers(make_facade(), overview.routes)
    await api.facade.servers.backend.write(KvSet(key=b"a", value=b"1"))
    service = Service(id="web-1", name="Web")
    await api.facade.servers.backend.write(Register(node="N1", address="10.0.0.1", service=service))
    await api.facade.servers.backend.write(KvSet(key=b"b/\xff", value=b"1"))
    await api.facade.servers.backend.write(KvSet(key=b"a", value=b"2"))
    found = await api.json("GET", SUMMARY)
    assert found == {"Nodes": 1, "Services": 1, "Instances": 1, "Keys": 2, "HasMoreKeys": False}


async def test_counting_keys_stops_at_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (overview, queries):
        monkeypatch.setattr(module, "COUNTED_MAX", 2)
    api = Handlers(make_facade(), overview.routes, kv.routes)
    for name in ("a", "b", "c"):
        await api.json("PUT", f"/v1/kv/{name}", b"x")
    found = await api.json("GET", SUMMARY)
    assert (found["Keys"], found["HasMoreKeys"]) == (2, True)
