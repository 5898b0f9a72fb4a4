"""What discovery must answer, from the facts: which programs and agents run, and which links work.

A node is gone when it says so, or when gossip has lost it and the servers cannot reach it either.
So the oracle asks the product two things: which server leads, and whom its gossip has lost. It
reads no check and no catalog.

Each program has a *duty*: to be listed, or to be gone. A new duty *binds* the answers of an agent
once that agent and the program's own have reached a leader for the duty's bound. It then binds
until the facts change, whatever happens to the servers. README.md lists the exemptions.
"""

import math
from dataclasses import dataclass, field
from enum import Enum

from registry.raft.messages import EntryKind
from registry.values.members import MemberStatus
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

#: What the leader knows reaches every caller in this time.
NEWS_S = 3

#: Each bound is longer by this time if the servers or the network had trouble: agents change to
#: another server, and after a loss of data discovery waits for them.
TROUBLE_S = 15

#: A program has started or died beside a running agent.
CHANGE_S = CHECK_INTERVAL_S + NEWS_S

#: Gossip has lost a dead agent after this time, however many have died with it.
GOSSIP_S = 45

#: Gossip has lost an agent, and the servers ping it.
VERDICT_S = 2 + NEWS_S

#: The same, if the agent has answered a ping just before.
TAKEN_FOR_DEAD_S = 10 + VERDICT_S

#: A leased program has died, alone or with others. The leader's clock may be slow.
LAPSE_S = TTL_S + 1 + NEWS_S

#: An external program has died, or was registered. Its first prober may be lost.
PROBED_S = CHANGE_S + 15

#: The default `restart_grace`, by the fastest and by the slowest clock.
_GRACE_S_MIN, _GRACE_S_MAX = 28, 32

_FIRST_CALL_S = 3

#: Emptied servers elect a leader, and wait for the agents.
_WARM_UP_S = 20

#: The question whose answer must outlast a partition and its end.
BY_DNS = "{}.service.consul"


class State(Enum):
    WORKS = "works"
    FAILS_OPEN = "fails open"
    DEAD = "does not work"
    STOPPED = "has an agent that has left"
    LOST = "has an agent that is down"
    GIVEN_UP = "has an agent that is down, and that gossip has lost"
    UNSEEN = "is cut off, or has an agent that starts or stops"
    STEERED = "is drained"
    CHANGING = "is being changed by the operator"


_WITHOUT_AGENT = State.STOPPED, State.LOST, State.GIVEN_UP
_DEAD = State.DEAD, *_WITHOUT_AGENT
_BOUNDS_S = {
    State.STOPPED: NEWS_S,
    State.LOST: GOSSIP_S,
    State.GIVEN_UP: VERDICT_S,
    State.STEERED: NEWS_S,
    State.UNSEEN: math.inf,
    State.CHANGING: math.inf,
}


@dataclass(eq=False)
class Duty:
    state: State
    since_s: float
    bound_s: float
    #: The agents whose answers it binds.
    binds: set[Agent] = field(default_factory=set)
    #: The questions, with their agent, that it binds at once: they have listed a new program, or
    #: must keep their last answer.
    binds_early: set[tuple[Agent, str]] = field(default_factory=set)
    is_return: bool = False
    #: The agents that knew of the program's death before its agent went down.
    knew_dead: set[Agent] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.is_gone = self.state in (*_DEAD, State.STEERED)


def _bound_s(program: Program, state: State) -> float:
    if isinstance(program, External) and state in (State.WORKS, State.DEAD):
        return PROBED_S
    if isinstance(program, Leased) and state is State.DEAD:
        return LAPSE_S
    return _BOUNDS_S.get(state, CHANGE_S)


def _lacks_witness(program: Program, state: State) -> bool:
    """Whether the program is dead, and no agent can tell that to restored servers."""
    return state in (_WITHOUT_AGENT if isinstance(program, Local) else _DEAD)


def is_up(agent: Agent) -> bool:
    """A server outside the cluster's history must refuse all reads, so it counts as down."""
    return agent.is_serving and agent.checks is agent.cluster.checks


def _has_command(server: Agent) -> bool:
    """After a restart, a server takes the age of its state from the last command in its log."""
    indexes = range(server.server.machine.applied_index, 0, -1)
    entries = (each for at in indexes for each in server.driver.stored_entries(at, max_bytes=0))
    return any(each.kind == EntryKind.COMMAND for each in entries)


class Oracle:
    def __init__(self, site: Site) -> None:
        self._site = site
        self.duties: dict[Program, Duty] = {}
        #: Since when each agent has reached the present leader.
        self._connected_s: dict[Agent, float] = {}
        self._processes: dict[Agent, object] = {}
        self._settled: set[object] = set()  # processes and disks that had a leader for a while
        #: When each server last got a new process, other than in an announced restart.
        self._memory_lost_s: dict[Agent, float] = {}
        #: When each leased program last sent a renewal that no fault of its agent has stopped.
        self._heard_s = dict.fromkeys(site.leased, -math.inf)
        self._leadership: object = None
        self._looked_s = 0.0
        #: The names that the last leader's gossip had as alive.
        self._alive: set[str] = set()
        #: The agents that it has lacked ever since they last knew where the servers are.
        self._lost: set[Agent] = set()
        #: When that gossip last had each agent behind a partition as alive.
        self._isolated_alive_s: dict[Agent, float] = {}

    def look(self) -> None:
        """Compare the facts with those of the last call."""
        site = self._site
        now_s = self._site.scheduler.now_s
        agents = [each.agent for each in site.programs]
        down = {
            each
            for each in agents
            if not is_up(each) or self._processes.get(each) is not each.process
        }
        self._follow_announcements()
        self._processes = {each: each.process for each in agents}
        self._follow_connections(down)
        self._follow_renewals(down)
        self._follow_gossip()
        self._follow_partition()
        site.operator.look()
        has_lost_state = site.state_lost_at_s >= self._looked_s
        for program in site.instances:
            program.update_port()
            old = self.duties.get(program)
            state = self._state(program, down)
            may_return = has_lost_state and _lacks_witness(program, state)
            if old is None or state is not old.state or may_return:
                self.duties[program] = self._new_duty(program, old, state)
                site.note("duties", f"{program} {state.value}")
        self._looked_s = now_s

    def is_due(self, program: Program, asked: Agent) -> bool:
        """Whether the news of this program has had the duty's bound to reach that agent."""
        duty = self.duties[program]
        connected_s = max(self._reported_s(program), self._connected_s.get(asked, math.inf))
        extra_s = 0 if self._is_calm(duty.since_s, connected_s) else TROUBLE_S
        return self._looked_s > max(duty.since_s, connected_s) + duty.bound_s + extra_s

    def _is_calm(self, at_s: float, connected_s: float = 0) -> bool:
        return max(self._site.trouble_ends_s, connected_s) + TROUBLE_S < at_s

    def has_steady_leader(self, agent: Agent) -> bool:
        return self._is_calm(self._looked_s, self._connected_s.get(agent, math.inf))

    def will_bind(self, program: Program) -> bool:
        """Whether the answers about a program must come true once the faults have ended."""
        duty = self.duties[program]
        if duty.state is State.CHANGING:
            return False
        if isinstance(program, External):
            return any(each.is_serving for each in self._site.probers)
        return duty.is_gone or not isinstance(program, Local) or program.agent.is_serving

    def _reported_s(self, program: Program) -> float:
        """Since when the leader can learn the program's state."""
        state = self.duties[program].state
        connected_s = self._connected_s
        if state in (*_WITHOUT_AGENT, State.STEERED):
            return 0
        if isinstance(program, Local):
            return connected_s.get(program.agent, math.inf)
        if isinstance(program, Leased):
            known_s = (connected_s.get(each, math.inf) for each in program.tried_s)
            return 0 if state is State.DEAD else min(known_s, default=math.inf)
        probers = self._site.probers
        return max((connected_s[each] for each in probers if each in connected_s), default=math.inf)

    def has_stored_answers(self, stopped_s: float) -> bool:
        """Whether an agent that stopped at this time still has its last answers when it starts.

        Stored views hold for one cluster. If the servers were emptied, the agent must have run
        until the new servers answered.
        """
        return stopped_s >= self._site.emptied_at_s + _WARM_UP_S

    def may_fail(self, agent: Agent) -> bool:
        """A server that has just started has no views while it waits for the agents' syncs.

        Without a leader it must answer from its disk, unless that was replaced.
        """
        if agent not in self._site.servers or agent.process in self._settled:
            return False
        can_answer = agent.disk in self._settled and _has_command(agent)
        return self._site.leader() is not None or not can_answer or self._may_lack_revocation(agent)

    def _may_lack_revocation(self, server: Agent) -> bool:
        """Whether its crash may have undone a restore, or a change of a token."""
        has_either = "acl" in server.keys or self._site.state_lost_at_s > -math.inf
        return has_either and server.lost_batches > 0

    def may_deny(self, agent: Agent) -> bool:
        """Until an agent calls, a server cannot tell an emptied disk from a new cluster."""
        site = self._site
        return site.scheduler.now_s < site.emptied_at_s + _FIRST_CALL_S and agent in site.servers

    def _state(self, program: Program, down: set[Agent]) -> State:
        if program.traffic is Traffic.OFF:
            return State.STEERED
        is_dead = not program.runs or (program.lacks_database and program.service != FAILS_OPEN)
        if isinstance(program, Local) and (state := self._absence(program.agent, down, is_dead)):
            return state
        if is_dead:
            return State.DEAD
        if program.traffic is Traffic.CHANGING:
            return State.CHANGING
        if self._is_unseen(program):
            return State.UNSEEN
        return State.FAILS_OPEN if program.lacks_database else State.WORKS

    def _absence(self, agent: Agent, down: set[Agent], is_dead: bool) -> State | None:
        """The state of a program whose agent is away. None if the agent makes no difference."""
        site = self._site
        if agent not in down:
            return None
        if self._is_restarting(agent, _GRACE_S_MAX):
            return State.LOST if is_dead or not self._is_restarting(agent, _GRACE_S_MIN) else None
        if (left_s := site.left_s.get(agent.process)) is not None and self._is_calm(left_s):
            return State.STOPPED
        if agent.is_running:  # it is stopping, has just started, or is outside the history
            return State.LOST if is_dead else State.UNSEEN
        if agent.process.is_alive and not (agent.process.is_paused or is_dead):
            return State.UNSEEN  # it starts, and syncs before it opens its ports
        return State.LOST if agent.keys["node_name"] in self._alive else State.GIVEN_UP

    def _is_restarting(self, agent: Agent, grace_s: float) -> bool:
        announced_s = self._site.announced_s.get(agent, -math.inf)
        return self._site.scheduler.now_s < announced_s + grace_s

    def _follow_announcements(self) -> None:
        """An announcement is only in memory, so it ends under a leader that has lost its own."""
        site = self._site
        for server in site.servers:
            if self._processes.get(server) is not server.process and server not in site.announced_s:
                self._memory_lost_s[server] = site.scheduler.now_s
        if leader := site.leader():
            lost_s = self._memory_lost_s.get(leader, -math.inf)
            site.announced_s = {each: at for each, at in site.announced_s.items() if at > lost_s}

    def _is_unseen(self, program: Program) -> bool:
        if isinstance(program, Leased):
            return self._site.scheduler.now_s > self._heard_s[program] + TTL_S * 0.9
        return isinstance(program, Local) and self._is_cut_off(program.agent)

    def _follow_renewals(self, down: set[Agent]) -> None:
        leader = self._site.leader()
        can_arrive = leader is None or not self._is_cut_off(leader)  # a new one gives a whole TTL
        for program, heard_s in self._heard_s.items():
            sent_s = [
                at_s
                for agent, at_s in program.tried_s.items()
                if at_s >= self._looked_s and not (agent in down or self._is_cut_off(agent))
                if can_arrive and at_s >= self._site.searches_until_s.get(agent, 0)
            ]
            self._heard_s[program] = max(heard_s, program.renewed_s, *sent_s)

    def _follow_gossip(self) -> None:
        if leader := self._leader():
            members = leader.server.members.pool.members()
            self._alive = {each.name for each in members if each.status is MemberStatus.ALIVE}
            self._lost = {
                each
                for each in self._site.agents
                if each.keys["node_name"] not in self._alive
                if each in self._lost or not self._searches(each)
            }

    def _searches(self, agent: Agent) -> bool:
        """Whether all servers have moved, and the agent may know only their former addresses."""
        return self._site.scheduler.now_s < self._site.searches_until_s.get(agent, 0)

    def _follow_partition(self) -> None:
        """When it heals, only an agent that was taken for dead keeps its last answers."""
        site = self._site
        alive_s = self._isolated_alive_s
        now_s = site.scheduler.now_s
        for agent in site.isolated:
            if agent not in alive_s or agent.keys["node_name"] in self._alive:
                alive_s[agent] = now_s
        for agent in alive_s.keys() - site.isolated:
            if now_s < alive_s.pop(agent) + TAKEN_FOR_DEAD_S:
                for duty in self.duties.values():
                    if duty.state is State.UNSEEN:
                        duty.binds_early.discard((agent, BY_DNS))

    def _new_duty(self, program: Program, old: Duty | None, state: State) -> Duty:
        site = self._site
        duty = Duty(state, site.scheduler.now_s, _bound_s(program, state))
        if old is None:
            return duty
        if state is State.FAILS_OPEN and any(
            each.service == FAILS_OPEN and not each.agent.is_serving for each in site.programs
        ):
            duty.bound_s = GOSSIP_S  # until then, that instance counts for the healthy share
        elif state in _DEAD:
            if site.state_lost_at_s < self._looked_s:
                duty.knew_dead = old.binds if old.state is State.DEAD else old.knew_dead
                duty.binds = set(duty.knew_dead)
                if state is State.GIVEN_UP and old.state in _WITHOUT_AGENT:
                    duty.binds |= old.binds
        elif state is State.UNSEEN:
            if isinstance(program, Local) and not old.is_gone:
                duty.binds_early = {(each, BY_DNS) for each in old.binds & site.isolated}
        elif not duty.is_gone:
            duty.is_return = old.state not in (State.WORKS, State.FAILS_OPEN, State.DEAD)
            if old.state is State.UNSEEN:
                duty.binds_early = old.binds_early
        return duty

    def _are_linked(self, one: Agent, other: Agent) -> bool:
        is_disturbed = self._site.network.is_disturbed
        return not (is_disturbed(one, other) or is_disturbed(other, one))

    def _is_cut_off(self, agent: Agent) -> bool:
        """Only links count. That servers are down excuses nothing.

        A leader whose gossip lacks the agent depends on the servers that it can ask. Servers that
        move while gossip has lost the agent cannot be asked, because it has no link to them.
        """
        if agent in self._lost and self._searches(agent):
            return True
        servers = self._site.servers
        witnesses = [each for each in servers if self._are_linked(agent, each)]
        if agent.keys["node_name"] not in self._alive and (leader := self._leader()):
            witnesses = [each for each in witnesses if self._are_linked(each, leader)]
        return 2 * len(witnesses) <= len(servers)

    def _follow_connections(self, down: set[Agent]) -> None:
        site = self._site
        leader = self._leader()
        leadership = leader and (leader.process, leader.driver.term)
        before = self._connected_s if leadership == self._leadership else {}
        self._leadership = leadership
        self._connected_s = {
            each: before.get(each, site.scheduler.now_s)
            for each in site.agents
            if leader and each not in down and self._are_linked(each, leader)
            if not self._searches(each)
        }
        for server in site.servers:
            if site.scheduler.now_s > self._connected_s.get(server, math.inf) + _WARM_UP_S:
                self._settled |= {server.process, server.disk}

    def _leader(self) -> Agent | None:
        """The leader, if no fault keeps it from a majority."""
        servers = self._site.servers
        if (leader := self._site.leader()) is None or not is_sound(leader):
            return None
        reached = sum(is_sound(each) and self._are_linked(each, leader) for each in servers)
        return leader if 2 * reached > len(servers) else None
