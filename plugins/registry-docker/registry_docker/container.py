"""The parts of Docker's answer to `GET /containers/ID/json` that the plugin reads.

Docker writes `null` for many empty lists and objects.
Source: https://docs.docker.com/reference/api/engine/
"""

from __future__ import annotations

import msgspec


class Health(msgspec.Struct, rename="pascal"):
    status: str = "none"  # or starting, healthy, unhealthy


class State(msgspec.Struct, rename="pascal"):
    status: str  # running, paused, restarting, exited, …
    health: Health | None = None


class Config(msgspec.Struct, rename="pascal"):
    env: list[str] | None = None
    labels: dict[str, str] | None = None
    exposed_ports: dict[str, object] | None = None  # keys look like "80/tcp"


class Binding(msgspec.Struct, rename="pascal"):
    host_ip: str
    host_port: str


class Network(msgspec.Struct):
    ipv4: str = msgspec.field(default="", name="IPAddress")
    ipv6: str = msgspec.field(default="", name="GlobalIPv6Address")


class NetworkSettings(msgspec.Struct, rename="pascal"):
    ports: dict[str, list[Binding] | None] | None = None  # keys look like "80/tcp"
    networks: dict[str, Network] | None = None


class Container(msgspec.Struct, rename="pascal"):
    name: str  # with a leading slash
    created: str
    state: State
    config: Config
    network_settings: NetworkSettings
