"""What discovery must answer, from the facts: which programs and agents run, and which links work.

Of the product it asks only which server leads. It reads no check, member list or catalog.

Each program has a *duty*: to be listed, or to be gone. A new duty *binds* the answers of an agent
once that agent and the program's own have reached a leader for the duty's bound. It then binds
until the facts change, whatever happens to the servers. README.md lists the exemptions.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from enum import Enum

from simulation.checks.availability import is_sound
from simulation.cluster.agent import Agent
from simulation.discovery.programs import (
    CHECK_INTERVAL_S,
    FAILS_OPEN,
    TTL_S,
    External,
    Leased,
    Local,
    Program,
    Traffic,
)
from simulation.discovery.site import Site

#: A program has started or died beside a running agent.
CHANGE_S = CHECK_INTERVAL_S + 15

#: A program has died with its agent.
LOSS_S = 60

#: The same, if the leader has started since then and so has never known that agent.
ORPHAN_S = 135

#: An agent is back, which the servers may have taken for dead.
RETURN_S = 30

#: A leased program has died. A new leader adds 10 s, and the clocks drift.
LAPSE_S = TTL_S + 15

#: The same, if a server does not reach the leader.
MOVED_S = LAPSE_S + 20

#: On a log engine that server may lead next, and then judges no silence for up to this time.
_AFTER_CUT_S = 60

#: The same, if at least `_MANY` leases were late together.
DOUBTED_S, _MANY = LAPSE_S + 130, 3

#: An external program has died, or was registered. Its first prober may be lost.
PROBED_S = CHANGE_S + 15

_FIRST_CALL_S = 3

#: Emptied servers elect a leader, and wait for the agents.
_WARM_UP_S = 20


class State(Enum):
    WORKS = "works"
    FAILS_OPEN = "fails open"
    DEAD = "does not work"
    LOST = "is lost with its agent"
    UNSEEN = "has an agent that is down or cut off"
    STEERED = "is drained"
    CHANGING = "is being changed by the operator"


_DEAD = State.DEAD, State.LOST
_BOUNDS_S = {State.LOST: LOSS_S, State.UNSEEN: math.inf, State.CHANGING: math.inf}


@dataclass(eq=False)
class Duty:
    state: State
    since_s: float
    bound_s: float
    #: The agents whose answers it binds.
    binds: set[Agent] = field(default_factory=set)
    #: The questions, with their agent, that have listed a new program. It binds them at once.
    binds_early: set[tuple[Agent, str]] = field(default_factory=set)
    is_return: bool = False

    def __post_init__(self) -> None:
        self.is_gone = self.state in (*_DEAD, State.STEERED)


def _bound_s(program: Program, state: State) -> float:
    if isinstance(program, External) and state in (State.WORKS, State.DEAD):
        return PROBED_S
    if isinstance(program, Leased) and state is State.DEAD:
        return LAPSE_S
    return _BOUNDS_S.get(state, CHANGE_S)


def is_up(agent: Agent) -> bool:
    """A server outside the cluster's history must refuse all reads, so it counts as down."""
    return agent.is_serving and agent.checks is agent.cluster.checks


class Oracle:
    def __init__(self, site: Site) -> None:
        self._site = site
        self.duties: dict[Program, Duty] = {}
        #: Since when each agent has reached the present leader.
        self._connected_s: dict[Agent, float] = {}
        self._processes: dict[Agent, object] = {}
        self._settled: set[object] = set()  # processes and disks that had a leader for a while
        self._started_s: dict[Agent | None, float] = {}
        #: When each leased program last sent a renewal that no fault of its agent has stopped.
        self._heard_s = dict.fromkeys(site.leased, -math.inf)
        self._leadership: object = None
        self._looked_s = 0.0

    def look(self) -> None:
        """Compare the facts with those of the last call."""
        site, now_s = self._site, self._site.scheduler.now_s
        agents = [each.agent for each in site.programs]
        down = {
            each
            for each in agents
            if not is_up(each) or self._processes.get(each) is not each.process
        }
        self._processes = {each: each.process for each in agents}
        self._started_s |= dict.fromkeys(down, now_s)
        self._follow_connections(down)
        self._follow_renewals(down)
        site.operator.look()
        has_lost_state = site.state_lost_at_s >= self._looked_s
        for program in site.instances:
            program.update_port()
            old, state = self.duties.get(program), self._state(program, down)
            if old is None or state is not old.state or (has_lost_state and state in _DEAD):
                self.duties[program] = self._new_duty(program, old, state)
                site.note("duties", f"{program} {state.value}")
            elif self._is_on_orphan(program, old):
                old.bound_s = ORPHAN_S
            elif state is State.DEAD and isinstance(program, Leased):
                old.bound_s = max(old.bound_s, self._lapse_s())
        self._looked_s = now_s

    def waited_s(self, program: Program, asked: Agent) -> float:
        """For how long nothing has kept the news of this program from that agent."""
        connected_s = self._connected_s.get(asked, math.inf)
        since_s = max(self.duties[program].since_s, self._reported_s(program), connected_s)
        return self._looked_s - since_s

    def will_bind(self, program: Program) -> bool:
        """Whether the answers about a program must come true once the faults have ended."""
        duty = self.duties[program]
        if duty.state is State.CHANGING:
            return False
        if isinstance(program, External):
            return any(each.is_serving for each in self._site.probers)
        return duty.is_gone or not isinstance(program, Local) or program.agent.is_serving

    def _is_on_orphan(self, program: Program, duty: Duty) -> bool:
        """Whether the leader never knew the agent, or knows its successor under another name."""
        if duty.state is State.DEAD and isinstance(program, Local):
            return bool(program.agent.keys["node_name"] != program.agent.name)
        started_s = self._started_s.get(self._site.leader(), 0)
        return duty.state is State.LOST and started_s >= duty.since_s

    def _lapse_s(self) -> float:
        site = self._site
        if sum(site.scheduler.now_s > it.renewed_s + TTL_S * 0.4 for it in site.leased) >= _MANY:
            return DOUBTED_S
        are_there = all(each in self._connected_s and is_sound(each) for each in site.servers)
        if are_there and not site.guests:
            return LAPSE_S
        return MOVED_S if site.servers[0].keys["log_engine"] == "raft" else MOVED_S + _AFTER_CUT_S

    def _reported_s(self, program: Program) -> float:
        """Since when the leader can learn the program's state."""
        state, connected_s = self.duties[program].state, self._connected_s
        if state in (State.LOST, State.STEERED):
            return 0
        if isinstance(program, Local):
            return connected_s.get(program.agent, math.inf)
        if isinstance(program, Leased):
            known_s = (connected_s.get(each, math.inf) for each in program.tried_s)
            return 0 if state is State.DEAD else min(known_s, default=math.inf)
        probers = self._site.probers
        return max((connected_s[each] for each in probers if each in connected_s), default=math.inf)

    def may_fail(self, agent: Agent) -> bool:
        """A server that has just started has no views while it waits for the agents' syncs.

        Without a leader it must answer from its disk, unless that was replaced. A client agent
        that starts beside emptied servers must not use the stored views of its former cluster.
        """
        at_s, now_s = self._site.emptied_at_s, self._site.scheduler.now_s
        if at_s < self._started_s.get(agent, 0) and now_s < at_s + _WARM_UP_S:
            return True
        if agent not in self._site.servers or agent.process in self._settled:
            return False
        return self._site.leader() is not None or agent.disk not in self._settled

    def may_deny(self, agent: Agent) -> bool:
        """Until an agent calls, the only server cannot tell an emptied disk from a new cluster."""
        site = self._site
        return site.scheduler.now_s < site.emptied_at_s + _FIRST_CALL_S and site.servers == [agent]

    def _state(self, program: Program, down: set[Agent]) -> State:
        if program.traffic is Traffic.OFF:
            return State.STEERED
        if not program.runs or (program.lacks_database and program.service != FAILS_OPEN):
            return (
                State.LOST if isinstance(program, Local) and program.agent in down else State.DEAD
            )
        if program.traffic is Traffic.CHANGING:
            return State.CHANGING
        if self._is_unseen(program, down):
            return State.UNSEEN
        return State.FAILS_OPEN if program.lacks_database else State.WORKS

    def _is_unseen(self, program: Program, down: set[Agent]) -> bool:
        if isinstance(program, Leased):
            return self._site.scheduler.now_s > self._heard_s[program] + TTL_S * 0.9
        if isinstance(program, Local) and not self._is_spared(program.agent):
            return program.agent in down or self._is_cut_off(program.agent)
        return False

    def _is_spared(self, agent: Agent) -> bool:
        return self._site.scheduler.now_s < self._site.spared_until_s.get(agent, 0)

    def _follow_renewals(self, down: set[Agent]) -> None:
        are_all_spared = all(map(self._is_spared, self._site.clients))
        for program, heard_s in self._heard_s.items():
            sent_s = [
                at_s
                for agent, at_s in program.tried_s.items()
                if at_s >= self._looked_s
                and (are_all_spared or not (agent in down or self._is_cut_off(agent)))
            ]
            self._heard_s[program] = max(heard_s, program.renewed_s, *sent_s)

    def _new_duty(self, program: Program, old: Duty | None, state: State) -> Duty:
        site = self._site
        duty = Duty(state, site.scheduler.now_s, _bound_s(program, state))
        if old is None:
            return duty
        if state is State.FAILS_OPEN and any(
            each.service == FAILS_OPEN and not each.agent.is_serving for each in site.programs
        ):
            duty.bound_s = LOSS_S  # until then, that instance counts for the healthy share
        elif duty.is_gone:
            if state in _DEAD and old.state in _DEAD and site.state_lost_at_s < self._looked_s:
                duty.binds = old.binds
        elif old.state not in (State.WORKS, State.FAILS_OPEN, State.DEAD):
            duty.bound_s, duty.is_return = max(duty.bound_s, RETURN_S), True
        return duty

    def _are_linked(self, one: Agent, other: Agent) -> bool:
        is_disturbed = self._site.network.is_disturbed
        return not (is_disturbed(one, other) or is_disturbed(other, one))

    def _is_cut_off(self, agent: Agent) -> bool:
        """Only links count. That servers are down excuses nothing."""
        servers = self._site.servers
        return 2 * sum(self._are_linked(agent, each) for each in servers) <= len(servers)

    def _follow_connections(self, down: set[Agent]) -> None:
        site, leader = self._site, self._leader()
        leadership = leader and (leader.process, leader.driver.term)
        before = self._connected_s if leadership == self._leadership else {}
        self._leadership = leadership
        self._connected_s = {
            each: before.get(each, site.scheduler.now_s)
            for each in site.agents
            if leader and each not in down and self._are_linked(each, leader)
            if site.scheduler.now_s >= site.searches_until_s.get(each, 0)
        }
        for server in site.servers:
            if site.scheduler.now_s > self._connected_s.get(server, math.inf) + CHANGE_S:
                self._settled |= {server.process, server.disk}

    def _leader(self) -> Agent | None:
        """The leader, if no fault keeps it from a majority."""
        servers = self._site.servers
        if (leader := self._site.leader()) is None or not is_sound(leader):
            return None
        reached = sum(is_sound(each) and self._are_linked(each, leader) for each in servers)
        return leader if 2 * reached > len(servers) else None
