"""The instances of services: beside an agent, with a lease, or with an external check."""

import asyncio
import json
import math
import socket
from dataclasses import dataclass, field
from enum import Enum
from typing import Any

from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.world.sockets import Socket

CHECK_INTERVAL_S = 5
TTL_S = 15

#: The service that asks to fail open.
FAILS_OPEN = "shop"
SERVICES = ("web", "api", "mail", FAILS_OPEN)

#: A program's address ends with its number.
NETWORK = "10.9.0."


class Traffic(Enum):
    """What the operator has arranged for a program."""

    ON = "on"
    OFF = "off"
    CHANGING = "changing"


@dataclass(eq=False, repr=False)
class Program:
    """An instance of a service. Its port is open while it works."""

    cluster: Cluster
    number: int
    service: str
    is_killed: bool = False
    lacks_database: bool = False
    traffic: Traffic = Traffic.ON
    _socket: Socket | None = None

    def __repr__(self) -> str:
        return f"{self.id} ({type(self).__name__.lower()})"

    @property
    def id(self) -> str:
        return f"{self.service}-{self.number}"

    @property
    def runs(self) -> bool:
        return not self.is_killed

    @property
    def port(self) -> int:
        return 9000 + self.number

    @property
    def _address(self) -> tuple[str, int]:
        """The port is on the tester's host, which a fault spares as it would spare loopback."""
        return self.cluster.tester.host.ip, self.port

    def _check(self) -> dict[str, str]:
        return {"tcp": "{}:{}".format(*self._address), "interval": f"{CHECK_INTERVAL_S}s"}

    def _in_catalog(self) -> dict[str, str]:
        return {"ID": self.id, "Service": self.service, "Address": f"{NETWORK}{self.number}"}

    def update_port(self) -> None:
        works = self.runs and not self.lacks_database
        if works and self._socket is None:
            port = self._socket = Socket(self.cluster.tester, socket.SOCK_STREAM)
            port.bind(self._address)
            port.set_reader(lambda: port.accept()[0].close())
        elif not works and self._socket is not None:
            self._socket.close()
            self._socket = None


@dataclass(eq=False, repr=False, kw_only=True)
class Local(Program):
    """The agent on its host checks it."""

    agent: Agent

    def __repr__(self) -> str:
        return f"{self.id} on {self.agent.name}"

    @property
    def runs(self) -> bool:
        return not self.is_killed and self.agent.has_power

    def definition(self) -> dict[str, Any]:
        return {
            "id": self.id,
            "name": self.service,
            "address": f"{NETWORK}{self.number}",
            "meta": {"registry-fail-open": "50%"} if self.service == FAILS_OPEN else {},
            "check": self._check(),
        }


class External(Program):
    """The operator registers it, and probers check it."""

    def registration(self) -> dict[str, Any]:
        check = {"Name": "port", "ServiceID": self.id, "Definition": self._check()}
        node = {"Node": self.id, "Address": self._address[0]}
        return node | {"Service": self._in_catalog(), "Check": check}


@dataclass(eq=False, repr=False)
class Leased(Program):
    """It knows three client agents, and tries them in a new order for each renewal."""

    #: When it last sent a renewal to each of them.
    tried_s: dict[Agent, float] = field(default_factory=dict)
    #: When it sent the last one that succeeded.
    renewed_s: float = -math.inf

    async def keep_renewing(self) -> None:
        rng = self.cluster.scheduler.rng(self.id)
        preferred = rng.sample(self.cluster.clients, len(self.cluster.clients))
        await asyncio.sleep(rng.uniform(0, TTL_S / 3))
        while True:
            known = [each for each in preferred if each in self.cluster.clients][:3]
            await asyncio.gather(
                self._renew(rng.sample(known, len(known))), asyncio.sleep(TTL_S / 3)
            )

    async def _renew(self, agents: list[Agent]) -> None:
        http = self.cluster.http
        limit_s = TTL_S / 9
        path = f"/v1/lease/renew?service={self.service}&id={self.id}"
        for agent in agents:
            if self.is_killed:
                return
            self.tried_s[agent] = self.cluster.scheduler.now_s
            reply = await http(agent, "PUT", path, limit_s=limit_s)
            if reply.status == 404:
                body = {"Service": self._in_catalog(), "TTL": f"{TTL_S}s", "RemoveAfter": "10s"}
                reply = await http(agent, "PUT", "/v1/lease/register", json.dumps(body), limit_s)
            if reply.status == 200:
                self.renewed_s = self.tried_s[agent]
                return
