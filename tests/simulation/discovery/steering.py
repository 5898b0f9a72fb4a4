"""The operator: takes programs out of the traffic, and writes what only the servers store."""

import json
import math
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any
from urllib.parse import urlencode

from simulation.discovery.programs import SERVICES, Local, Program, Traffic

if TYPE_CHECKING:
    from simulation.discovery.site import Site

#: The longest time between two calls of `look`, on the fastest clock.
_MARGIN_S = 1.1


def _node_of(program: Program) -> str:
    """Half of the targets name a node, but no server, which may return under another name."""
    if isinstance(program, Local) and program.number % 2 and "server" not in program.agent.keys:
        return program.agent.name
    return ""


class Operator:
    def __init__(self, site: Site) -> None:
        self._site = site
        self._rng = site.scheduler.rng("operator")
        #: The programs whose drains are without an expiry.
        self.drained: list[Program] = []
        #: The programs that have had the other kind, and its end by the wall clock.
        self._expiries_s: dict[Program, float] = {}

    async def begin(self, among: list[Local], expires_in_s: float) -> None:
        """Make two lasting drains `among` these programs, and one that expires."""
        site = self._site
        rng = self._rng
        await self.define_all()
        for program in rng.sample(among, 2):
            self.drained.append(program)
            await self._drain(program)
        expiring = rng.choice([each for each in site.programs if each not in self.drained])
        at_s = self._expiries_s[expiring] = round(site.tester.host.wall() + expires_in_s)
        await self._drain(expiring, ExpiresAt=datetime.fromtimestamp(at_s, UTC).isoformat())

    def _steerable(self) -> list[Program]:
        return [each for each in self._site.instances if each not in self._expiries_s]

    async def change_a_drain(self) -> None:
        program = self._rng.choice(self._rng.choice(([*self.drained], [])) or self._steerable())
        if program in self.drained:
            self.drained.remove(program)
            await self._undrain(program)
        else:
            self.drained.append(program)
            await self._drain(program)

    def look(self) -> None:
        """Any server may lead, so an expiry is due between the fastest clock and the slowest."""
        clocks_s = [each.wall() for each in self._site.servers + self._site.guests]
        for program, at_s in self._expiries_s.items():
            if max(clocks_s) + _MARGIN_S > at_s:
                program.traffic = Traffic.ON if min(clocks_s) > at_s else Traffic.CHANGING

    def lose_all(self) -> None:
        """The servers start with empty disks. A drain with an expiry is not defined again."""
        self._site.has_queries = False
        self._expiries_s = dict.fromkeys(self._expiries_s, -math.inf)
        for program in (*self.drained, *self._site.external):
            program.traffic = Traffic.CHANGING

    async def define_all(self) -> None:
        site = self._site
        for service in SERVICES:
            await self._send(
                "POST", "/v1/query", {"Name": service, "Service": {"Service": service}}
            )
        site.has_queries = True
        for external in site.external:
            await self._send("PUT", "/v1/catalog/register", external.registration())
            external.traffic = Traffic.CHANGING if external in self.drained else Traffic.ON
        for program in self.drained:
            await self._drain(program)

    async def _drain(self, program: Program, **more: str) -> None:
        target = {"Service": program.service, "ServiceID": program.id, "Node": _node_of(program)}
        program.traffic = Traffic.CHANGING
        await self._send("PUT", "/v1/drains?force", target | more)
        program.traffic = Traffic.OFF
        self._site.note("drains set", program)

    async def _undrain(self, program: Program) -> None:
        target = {"service": program.service, "service-id": program.id, "node": _node_of(program)}
        query = urlencode({name: value for name, value in target.items() if value})
        program.traffic = Traffic.CHANGING
        await self._send("DELETE", f"/v1/drains?{query}", None)
        program.traffic = Traffic.ON
        self._site.note("drains ended", program)

    async def _send(self, method: str, path: str, body: dict[str, Any] | None) -> None:
        site = self._site

        async def error() -> str:
            agent = site.leader() or self._rng.choice(site.agents)
            reply = await site.http(agent, method, path, json.dumps(body) if body else "")
            is_done = reply.status == 200 or b"alias" in reply.body  # a query that exists
            return "" if is_done else f"{path}: {reply}"

        await site.within(180, "recovery", error)
