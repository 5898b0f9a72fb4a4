"""The operator: takes programs out of the traffic, and writes what only the servers store."""

from __future__ import annotations

import json
import math
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from simulation.discovery.programs import SERVICES, Local, Program, Traffic

if TYPE_CHECKING:
    from simulation.discovery.site import Site

_DRAIN: dict[str, Any] = {"Drained": True}
_NO_WEIGHT: dict[str, Any] = {"Weight": 0}

#: The longest time between two calls of `look`, on the fastest clock.
_MARGIN_S = 1.1


class Operator:
    def __init__(self, site: Site) -> None:
        self._site, self._rng = site, site.scheduler.rng("operator")
        #: The overrides without an expiry.
        self.overrides: dict[Program, dict[str, Any]] = {}
        #: The programs that have had the other kind, and its end by the wall clock.
        self._expiries_s: dict[Program, float] = {}

    async def begin(self, among: list[Local], expires_in_s: float) -> None:
        """Make one lasting override of each kind `among` these programs, and one that expires."""
        site, rng = self._site, self._rng
        await self.define_all()
        for program, effect in zip(rng.sample(among, 2), (_DRAIN, _NO_WEIGHT), strict=True):
            await self._steer(program, effect)
        expiring = rng.choice([each for each in site.programs if each not in self.overrides])
        at_s = self._expiries_s[expiring] = round(site.tester.host.wall() + expires_in_s)
        await self._put(
            expiring, _DRAIN | {"ExpiresAt": datetime.fromtimestamp(at_s, UTC).isoformat()}
        )

    def _steerable(self) -> list[Program]:
        return [each for each in self._site.instances if each not in self._expiries_s]

    async def change_an_override(self) -> None:
        program = self._rng.choice(self._rng.choice(([*self.overrides], [])) or self._steerable())
        effect = {} if program in self.overrides else self._rng.choice((_DRAIN, _NO_WEIGHT))
        await self._steer(program, effect)

    async def _steer(self, program: Program, effect: dict[str, Any]) -> None:
        """An empty `effect` ends the override."""
        self.overrides.pop(program, None)
        if effect:
            self.overrides[program] = effect
        await self._put(program, effect)

    def look(self) -> None:
        """Any server may lead, so an expiry is due between the fastest clock and the slowest."""
        clocks_s = [each.wall() for each in self._site.servers + self._site.guests]
        for program, at_s in self._expiries_s.items():
            if max(clocks_s) + _MARGIN_S > at_s:
                program.traffic = Traffic.ON if min(clocks_s) > at_s else Traffic.CHANGING

    def distrust_expiries(self) -> None:
        """Stop judging the programs whose override may now end at another time."""
        for program in self._expiries_s:
            program.traffic, self._expiries_s[program] = Traffic.CHANGING, math.inf

    def lose_all(self) -> None:
        """The servers start with empty disks."""
        self._site.has_queries = False
        self.distrust_expiries()
        for program in (*self.overrides, *self._site.external):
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
            external.traffic = Traffic.CHANGING if external in self.overrides else Traffic.ON
        for program, effect in self.overrides.items():
            await self._put(program, effect)

    async def _put(self, program: Program, effect: dict[str, Any]) -> None:
        target = {"Service": program.service, "ServiceID": program.id}
        # A server may return under another name.
        if isinstance(program, Local) and program.number % 2 and "server" not in program.agent.keys:
            target["Node"] = program.agent.name
        program.traffic = Traffic.CHANGING
        await self._send("PUT", "/v1/overrides?force", target | effect)
        program.traffic = Traffic.OFF if effect else Traffic.ON
        self._site.note("overrides set" if effect else "overrides ended", program)

    async def _send(self, method: str, path: str, body: dict[str, Any]) -> None:
        site = self._site

        async def error() -> str:
            agent = site.leader() or self._rng.choice(site.agents)
            reply = await site.http(agent, method, path, json.dumps(body))
            is_done = reply.status == 200 or b"alias" in reply.body  # a query that exists
            return "" if is_done else f"{path}: {reply}"

        await site.within(180, "recovery", error)
