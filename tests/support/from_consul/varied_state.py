"""An agent with each kind of record: those of a real Consul's snapshot, and odd ones of our own."""

import io
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec

from registry.agent.snapshot_file import unpack_archive
from registry.runtime.background import Unthrottled
from registry.testing.in_process import InProcessAgent, agent_in_process
from registry.values.consul_report import ConsulReport
from support.from_consul.consul import MASTER_TOKEN

_SAMPLE = Path(__file__).parents[2] / "unit/features/from_consul/testdata/consul-1.8.4.snap"
_SAMPLE_BYTES = _SAMPLE.read_bytes()

ACL = {
    "primary_datacenter": "dc1",
    "acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": MASTER_TOKEN}},
}

_DEFINITION = {
    **dict.fromkeys(("HTTP", "Method", "TCP", "Shell", "GRPC", "DockerContainerID"), "x"),
    **dict.fromkeys(("Interval", "Timeout", "DeregisterCriticalServiceAfter"), "1h0m0s"),
    **dict.fromkeys(("TLSSkipVerify", "GRPCUseTLS"), True),
    "Header": {"Accept": ["a"]},
    "Body": "b",
    "ScriptArgs": ["a"],
    "AliasNode": "n",
    "AliasService": "s",
}
_PROXY = {
    "DestinationServiceName": "api",
    "Config": {"a": {"b": [1, "c"]}},
    "Upstreams": [{"DestinationType": "service", "DestinationName": "db", "LocalBindPort": 1}],
}
_SERVICE = {
    "Service": "api-proxy",
    "Kind": "connect-proxy",
    "Port": 1,
    "Proxy": _PROXY,
    "Tags": ["a"],
    "Weights": {"Passing": 3, "Warning": 0},
    "EnableTagOverride": True,
    "Meta": {"a": "b"},
    "TaggedAddresses": {"wan": {"Address": "192.0.2.1", "Port": 2}},
}
_NODE = {"Node": "Far", "Address": "192.0.2.1", "NodeMeta": {"a": "b"}}
_SEARCH = {"Service": "api", "IgnoreCheckIDs": ["a"], "Failover": {"NearestN": 2}, "Near": "_ip"}
_SPLITS = [{"Weight": 33.5, "Service": "a"}, {"Weight": 66.5, "Service": "b"}]
_ROUTES = [{"Match": {"HTTP": {"PathPrefix": "/a"}}, "Destination": {"RequestTimeout": "2s"}}]

#: Each version of Consul holds these as they are.
_COMMON: list[tuple[str, Any]] = [
    ("kv/own/flags?flags=18446744073709551615", "größe"),
    ("catalog/register", _NODE | {"Service": _SERVICE}),
    ("catalog/register", _NODE | {"Check": {"Name": "defined", "Definition": _DEFINITION}}),
    ("query", {"Name": "own", "Service": _SEARCH, "DNS": {"TTL": "5s"}}),
    ("config", {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}),
    ("config", {"Kind": "service-splitter", "Name": "api", "Splits": _SPLITS}),
    ("config", {"Kind": "service-router", "Name": "api", "Routes": _ROUTES}),
    ("config", {"Kind": "service-resolver", "Name": "api", "ConnectTimeout": "3s"}),
    ("acl/token", {"Description": "ends", "ExpirationTTL": "1h", "Local": True}),
    ("operator/autopilot/configuration", {"MinQuorum": 0, "MaxTrailingLogs": 7}),
]

#: The paths that list all records.
LISTS = (
    *("kv/?recurse", "session/list", "query", "operator/autopilot/configuration"),
    *("catalog/nodes", "health/state/any", "coordinate/nodes"),
    *(f"catalog/node/{name}" for name in ("Far", "client1", "outside")),
    *(f"acl/{kind}" for kind in ("tokens", "policies", "roles", "auth-methods", "binding-rules")),
    *(f"config/service-{kind}" for kind in ("defaults", "splitter", "router", "resolver")),
    "config/proxy-defaults",
)


async def put(agent: InProcessAgent, path: str, body: Any) -> Any:
    answer = await agent.http.request(
        "POST" if path == "query" else "PUT", f"/v1/{path}", json=body
    )
    assert answer.is_success, (path, answer.text)
    return answer.json()


@asynccontextmanager
async def varied_agent() -> AsyncIterator[InProcessAgent]:
    async with agent_in_process(config=ACL) as agent:
        agent.http.headers["X-Consul-Token"] = MASTER_TOKEN
        (await agent.http.put("/v1/snapshot", content=_SAMPLE_BYTES)).raise_for_status()
        # Whether this token has expired depends on the date.
        await agent.http.delete("/v1/acl/token/009b1421-d5ee-b764-e013-3947310d1000")
        for path, body in _COMMON:
            await put(agent, path, body)
        own = await agent.http.get("/v1/health/node/test-node")
        while not own.json():  # the server registers again
            index = own.headers["X-Consul-Index"]
            own = await agent.http.get(own.url.path, params={"index": index})
        yield agent


async def saved_for(agent: InProcessAgent, query: str) -> tuple[bytes, ConsulReport]:
    """Return a snapshot for Consul, and its report."""
    answer = await agent.http.get(f"/v1/snapshot/consul?{query}")
    assert answer.is_success, answer.text
    meta = unpack_archive(io.BytesIO(answer.content), io.BytesIO(), Unthrottled())
    return answer.content, msgspec.convert(meta["Report"], ConsulReport)
