"""Conversion of instances to targets, and the endpoint's requests, cache and responses."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest
from msgspec.structs import replace

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import registry_prometheus_sd
from registry_prometheus_sd.endpoint import CONCURRENT_MAX, PATH, Endpoint
from registry_prometheus_sd.targets import health, target_group

from registry.testing.in_process import agent_in_process
from registry.values.catalog import Check, InstanceHealth, Node, Service

NODE = Node(
    node="n1",
    address="10.0.0.1",
    datacenter="dc1",
    tagged_addresses={"lan_ipv4": "10.0.0.1"},
    meta={"rack-no": "r1"},
)
SERVICE = Service(
    id="web-1", name="web", tags=("v1", "metrics"), address="10.0.0.9", port=80, meta={"path": "/m"}
)


def instance(**service: Any) -> InstanceHealth:
    return InstanceHealth(NODE, replace(SERVICE, **service), [])


def check(status: str, check_id: str = "c") -> Check:
    return Check(check_id=check_id, status=status)


def test_a_target() -> None:
    assert target_group(instance(), ",") == {
        "targets": ["10.0.0.9:80"],
        "labels": {
            "__meta_consul_address": "10.0.0.1",
            "__meta_consul_dc": "dc1",
            "__meta_consul_health": "passing",
            "__meta_consul_metadata_rack_no": "r1",
            "__meta_consul_namespace": "",
            "__meta_consul_node": "n1",
            "__meta_consul_partition": "",
            "__meta_consul_service": "web",
            "__meta_consul_service_address": "10.0.0.9",
            "__meta_consul_service_id": "web-1",
            "__meta_consul_service_metadata_path": "/m",
            "__meta_consul_service_port": "80",
            "__meta_consul_tagged_address_lan_ipv4": "10.0.0.1",
            "__meta_consul_tags": ",v1,metrics,",
        },
    }


@pytest.mark.parametrize(
    ("service", "expected"),
    [
        ({"address": ""}, "10.0.0.1:80"),
        ({"address": "web.test", "port": 0}, "web.test:0"),
        ({"address": "fe80::1"}, "[fe80::1]:80"),
    ],
    ids=["of the node", "name", "IPv6"],
)
def test_addresses(service: dict[str, Any], expected: str) -> None:
    assert target_group(instance(**service), ",")["targets"] == [expected]


def test_no_tags_and_no_metadata() -> None:
    labels = target_group(instance(tags=None, meta=None), ",")["labels"]
    assert labels["__meta_consul_tags"] == ""
    assert not [name for name in labels if name.startswith("__meta_consul_service_metadata")]
    assert target_group(instance(), ";")["labels"]["__meta_consul_tags"] == ";v1;metrics;"


@pytest.mark.parametrize(
    ("checks", "expected"),
    [
        ([], "passing"),
        ([check("passing"), check("warning")], "warning"),
        ([check("warning"), check("critical"), check("passing")], "critical"),
        ([check("passing"), check("critical", "_node_maintenance")], "maintenance"),
        ([check("critical", "_service_maintenance:web-1")], "maintenance"),
    ],
    ids=["none", "warning", "critical", "node", "service"],
)
def test_health(checks: list[Check], expected: str) -> None:
    assert health(checks) == expected


@asynccontextmanager
async def agent(
    monkeypatch: pytest.MonkeyPatch,
) -> AsyncIterator[tuple[httpx.AsyncClient, Endpoint]]:
    """An agent with the services "web" and "a b/c" on nodes in two racks."""
    endpoint = Endpoint()
    monkeypatch.setattr(registry_prometheus_sd, "Endpoint", lambda: endpoint)
    async with agent_in_process({"prometheus-sd": registry_prometheus_sd}) as running:
        await register(running.http, "r1", ID="web-1", Service="web", Tags=["v1", "metrics"])
        await register(running.http, "r2", ID="x", Service="a b/c")
        yield running.http, endpoint


async def register(http: httpx.AsyncClient, rack: str, **service: Any) -> None:
    node = {"Node": rack, "Address": "10.0.0.1", "NodeMeta": {"rack": rack}}
    (await http.put("/v1/catalog/register", json={**node, "Service": service})).raise_for_status()


async def ids(http: httpx.AsyncClient, query: str) -> list[str]:
    groups = (await http.get(f"{PATH}?{query}")).raise_for_status().json()
    found = [each["labels"]["__meta_consul_service_id"] for each in groups]
    return [each for each in found if each != "consul"]


async def test_parameters_select_the_instances(monkeypatch: pytest.MonkeyPatch) -> None:
    made_up = "&".join(f"service=no{number}" for number in range(CONCURRENT_MAX))
    expected = {
        "": ["x", "web-1"],
        "service=web": ["web-1"],
        "service=a+b/c&service=gone": ["x"],
        f"service=WEB&{made_up}": ["web-1"],
        "tag=v1&tag=metrics&passing&stale": ["web-1"],
        "service=web&tag=v2": [],
        "node-meta=rack:r2&dc=dc1": ["x"],
        "filter=Service.ID==x": ["x"],
    }
    async with agent(monkeypatch) as (http, _):
        assert {query: await ids(http, query) for query in expected} == expected
        assert (await http.get(f"{PATH}?dc=dc2")).text == "No path to datacenter"
        assert "boolean expression" in (await http.get(f"{PATH}?filter==")).text


async def test_a_long_list_selects_as_the_reads_of_single_services_do(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with agent(monkeypatch) as (http, _):
        for number in range(600):  # more than are copied on the event loop
            await register(http, f"r{number % 3}", ID=f"i{number}", Service=f"many{number % 2}")
        failing = {"Name": "c", "ServiceID": "i0", "Status": "warning"}
        body = {"Node": "r0", "SkipNodeUpdate": True, "Check": failing}
        (await http.put("/v1/catalog/register", json=body)).raise_for_status()
        names = "service=web&service=a+b/c&service=many0&service=many1"
        counts = {"": 602, "passing": 601, "tag=V1": 1, "node-meta=rack:r1": 201}
        for query, count in counts.items():
            listed = await ids(http, query)
            assert (len(listed), listed) == (count, await ids(http, f"{names}&{query}"))


async def test_a_service_is_converted_again_after_a_change(monkeypatch: pytest.MonkeyPatch) -> None:
    async with agent(monkeypatch) as (http, endpoint):
        for _ in range(3):
            assert await ids(http, "service=web") == ["web-1"]
        assert endpoint.conversions == 1
        await register(http, "r1", ID="web-2", Service="web")
        assert await ids(http, "service=web") == ["web-1", "web-2"]
        assert endpoint.conversions == 2


def test_a_key_with_dots_is_a_valid_label_and_displaces_no_other() -> None:
    labels = target_group(instance(meta={"a_b": "1", "a.b": "2", "c.d": "3"}), ",")["labels"]
    assert [labels[f"__meta_consul_service_metadata_{it}"] for it in ("a_b", "c_d")] == ["1", "3"]
