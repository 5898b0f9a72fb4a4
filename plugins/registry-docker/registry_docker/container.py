"""The parts of Docker's answer to `GET /containers/ID/json` that the plugin reads.

Docker writes `null` for many empty lists and objects.
Source: https://docs.docker.com/reference/api/engine/
"""

import re
import signal
from datetime import UTC, datetime

import msgspec


class Health(msgspec.Struct, rename="pascal"):
    status: str = "none"  # or starting, healthy, unhealthy


class State(msgspec.Struct, rename="pascal"):
    status: str  # running, paused, restarting, exited, …
    health: Health | None = None
    exit_code: int = 0
    oom_killed: bool = msgspec.field(default=False, name="OOMKilled")
    started_at: datetime = datetime.fromtimestamp(0, UTC)
    finished_at: datetime = datetime.fromtimestamp(0, UTC)

    @property
    def is_running(self) -> bool:
        return self.status in ("running", "paused")

    @property
    def health_status(self) -> str:
        """The result of the container's `HEALTHCHECK`, or "" if it has none."""
        return self.health.status if self.health and self.health.status != "none" else ""


class Config(msgspec.Struct, rename="pascal"):
    env: list[str] | None = None
    labels: dict[str, str] | None = None
    exposed_ports: dict[str, object] | None = None  # keys look like "80/tcp"
    stop_signal: str | int = ""  # such as "SIGQUIT", "quit", "3" or "SIGRTMIN+3"

    @property
    def stop_signal_number(self) -> int:
        name = str(self.stop_signal).upper().removeprefix("SIG")
        if re.fullmatch("[0-9]{1,2}", name):
            return int(name)
        if match := re.fullmatch("RT(MIN|MAX)([+-][0-9]{1,2})?", name):
            return {"MIN": 34, "MAX": 64}[match[1]] + int(match[2] or 0)
        return signal.Signals.__members__.get(f"SIG{name}", signal.SIGTERM)


class Binding(msgspec.Struct, rename="pascal"):
    host_ip: str
    host_port: str


class Network(msgspec.Struct):
    ipv4: str = msgspec.field(default="", name="IPAddress")
    ipv6: str = msgspec.field(default="", name="GlobalIPv6Address")


class NetworkSettings(msgspec.Struct, rename="pascal"):
    ports: dict[str, list[Binding] | None] | None = None  # keys look like "80/tcp"
    networks: dict[str, Network] | None = None


class HostConfig(msgspec.Struct, rename="pascal"):
    auto_remove: bool = False
    publish_all_ports: bool = False
    port_bindings: dict[str, object] | None = None  # keys look like "80/tcp"


class Container(msgspec.Struct, rename="pascal"):
    name: str  # with a leading slash
    created: str
    state: State
    config: Config
    network_settings: NetworkSettings
    host_config: HostConfig = msgspec.field(default_factory=HostConfig)
