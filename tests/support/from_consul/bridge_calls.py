"""Calls the methods of the Consul bridge in process, without a connection."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

from registry_consul_move.bridge import codec, methods
from registry_consul_move.bridge.caller import ConsulClient
from registry_consul_move.bridge.memory import Memory

from registry.testing.in_process import InProcessAgent, agent_in_process
from support.plugins.plugin_context import ContextKeeper

#: A registration with each kind of field that an instance can have.
FULL_PROXY = {
    "Node": "full",
    "Address": "10.0.0.9",
    "TaggedAddresses": {"wan": "192.0.2.1"},
    "NodeMeta": {"rack": "a"},
    "Locality": {"Region": "r", "Zone": "z"},
    "Service": {
        "Kind": "connect-proxy",
        "Service": "proxy",
        "Tags": ["v1", "ü"],
        "Address": "10.1.2.3",
        "Port": 80,
        "Meta": {"team": "x", "Interval": ""},
        "Weights": {"Passing": 3, "Warning": 0},
        "EnableTagOverride": True,
        "TaggedAddresses": {"wan": {"Address": "192.0.2.2", "Port": 81}},
        "Proxy": {
            "DestinationServiceName": "web",
            "LocalServicePort": 82,
            "Config": {"a": [1, {"b": True}], "c": "d"},
            "Upstreams": [{"DestinationName": "db", "LocalBindPort": 83}],
            "MeshGateway": {"Mode": "local"},
            "Expose": {"Paths": [{"Path": "/a", "ListenerPort": 84, "LocalPathPort": 85}]},
        },
    },
    "Checks": [
        {"Name": "of-node", "Status": "passing", "Notes": "n", "Output": "<ü>"},
        {
            "Name": "http",
            "ServiceID": "proxy",
            "Definition": {"HTTP": "http://a/", "Header": {"A": ["b"]}, "Interval": "1m0.5s"},
        },
    ],
}


def caller() -> ConsulClient:
    return ConsulClient("192.0.2.7", Memory(lambda **sizes: None))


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
