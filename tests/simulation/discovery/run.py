"""One run of discovery: a settled cluster meets a fault or two, while programs die and start."""

import asyncio
import math
from collections.abc import Sequence
from typing import Any

from simulation.checks.availability import Availability
from simulation.checks.logs import Logs
from simulation.checks.recovery import Recovery
from simulation.discovery.callers import Caller
from simulation.discovery.faults import (
    DISCOVERY_FAULTS,
    EXCLUSIVE,
    ORDINARY,
    SiteFault,
    deleted_token,
)
from simulation.discovery.oracle import PROBED_S, TROUBLE_S, Oracle
from simulation.discovery.programs import SERVICES
from simulation.discovery.site import Site
from simulation.faults import FAULTS, engines
from simulation.faults.differences import planted_difference
from simulation.faults.disks import empty_moved_copies
from simulation.faults.drills import DRILLS
from simulation.faults.forgeries import forged_gossip
from simulation.faults.starts import guarded_start, plain_start
from simulation.world.scheduler import Scheduler

_LOOK_S = 1
_SETTLE_S = PROBED_S + TROUBLE_S + 2

#: Probes take half of the CPU time. With a third of them, this verdict comes about as soon.
_RARE_PROBES = {
    "gossip_lan": {"probe_interval": "3s", "suspicion_mult": 2},
    "disable_coordinates": True,
}

#: The least time for which a run goes on after its faults, and how often. A guard that only puts
#: off a wrong answer shows in the longer ones.
_AFTERMATH_S = {12: 85, 40: 14, 140: 1}

#: The bounds begin with a leader. This limit also ends a run in which none comes.
_RECOVERY_S = 180

#: The two that are left out falsify the state on purpose.
_DRILLS = [each for each in DRILLS if each not in (forged_gossip, planted_difference)]


def _followed(agent_number: int) -> str:
    return SERVICES[(agent_number + 1) // 2 % len(SERVICES)]


class DiscoveryRun:
    def __init__(
        self,
        scheduler: Scheduler,
        servers: int,
        clients: int,
        keys: dict[str, Any],
        named: Sequence[str],
    ) -> None:
        self._rng = rng = scheduler.rng("discovery")
        self.site = site = Site(
            scheduler, servers or rng.choices((1, 3, 5), (3, 16, 1))[0], keys, clients
        )
        site.checks += [Logs(site), Availability(site)]  # drills use the second
        for agent in site.agents if rng.random() < 0.9 else ():
            agent.keys |= _RARE_PROBES
        self._named = named
        self._is_guarded = rng.random() < 0.25 or bool(
            {"guarded_start", "deleted_token"} & {*named}
        )
        self._oracle = Oracle(site)
        self._callers = [
            Caller(site, self._oracle, agent, _followed(at)) for at, agent in enumerate(site.agents)
        ]
        for caller in self._callers:
            caller.begin()
        #: It begins during a fault, with questions that its agent has never been asked.
        self._newcomer = Caller(
            site, self._oracle, site.agents[-1], _followed(len(site.agents) + 1)
        )
        self._callers.append(self._newcomer)

    async def start(self) -> None:
        """Ends the scheduler's run when all answers are bound to list all programs."""
        site = self.site
        for program in site.instances:
            program.update_port()
        await (guarded_start if self._is_guarded else plain_start)(site)
        await Recovery(site).verify()
        for leased in site.leased:
            site.tester.spawn(leased.keep_renewing())
        asked_at_home = [each for each in site.programs if each.service == _followed(each.number)]
        await site.operator.begin(asked_at_home, expires_in_s=_SETTLE_S + self._rng.uniform(3, 15))
        site.tester.spawn(self._keep_looking())
        await asyncio.sleep(_SETTLE_S)
        await site.within(0, "start", self._difference)
        site.scheduler.has_ended = True

    async def disturb(self) -> None:
        site = self.site
        rng = self._rng
        for fault in self._faults():
            await asyncio.sleep(rng.uniform(0.1, rng.choice((1, 8))))
            site.note(f"fault {fault.__name__}")
            site.tester.call_later(rng.uniform(0, 4), site.change_a_program)
            if rng.random() < 0.3:
                site.tester.call_later(rng.uniform(0, 4), site.change_one_without_agent)
            site.tester.call_later(rng.uniform(0, 8), self._newcomer.begin)
            if fault not in ORDINARY:
                site.trouble_ends_s = math.inf
            await self._with_operator(fault)
            site.trouble_ends_s = min(site.trouble_ends_s, site.scheduler.now_s)
            site.note("faults ended", fault.__name__)
        (aftermath_s,) = rng.choices(list(_AFTERMATH_S), list(_AFTERMATH_S.values()))
        site.tester.call_later(rng.uniform(0, aftermath_s - 6), site.change_a_program)
        await asyncio.sleep(aftermath_s)
        empty_moved_copies(site)
        await site.within(_RECOVERY_S, "recovery", self._difference)
        site.scheduler.has_ended = True

    async def _with_operator(self, fault: SiteFault) -> None:
        """Run a fault. In half of them the operator sets or ends a drain."""
        site = self.site
        rng = self._rng

        async def steer() -> None:
            site.operator.look()  # the fault may have set a clock, for less than `_LOOK_S`
            if rng.random() < 0.5:
                await asyncio.sleep(rng.uniform(0, 2))
                await site.operator.change_a_drain()

        if fault in (*EXCLUSIVE, *DRILLS):
            await steer()
            await fault(site)
        else:
            await asyncio.gather(fault(site), steer())

    def _faults(self) -> list[SiteFault]:
        """The named faults in their order, or else by chance: one, two, or a drill."""
        known: list[SiteFault] = [*DISCOVERY_FAULTS, *FAULTS, *DRILLS]
        named = [each for name in self._named for each in known if each.__name__ == name]
        if not named and self._rng.random() < 0.05:
            return [self._rng.choice(_DRILLS)]
        return named or [self._any_fault() for _ in range(self._rng.choice((1, 1, 2)))]

    def _any_fault(self) -> SiteFault:
        general: dict[SiteFault, int] = dict(FAULTS.items())
        weights = self._rng.choice((DISCOVERY_FAULTS, general))
        faults = [each for each in weights if self._has_effect(each)]
        return self._rng.choices(faults, [weights[each] for each in faults])[0]

    def _has_effect(self, fault: SiteFault) -> bool:
        if fault.__module__ == engines.__name__:
            return bool(self.site.servers[0].keys["log_engine"] != "raft")
        return self._is_guarded or fault is not deleted_token

    async def _keep_looking(self) -> None:
        while True:
            self._oracle.look()
            for caller in self._callers:
                caller.look()
            await asyncio.sleep(_LOOK_S)

    async def _difference(self) -> str:
        return max(caller.difference() for caller in self._callers)
