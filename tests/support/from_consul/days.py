"""A small cluster, the registry's or Consul's, and what a program beside one of its agents sees.

Each node has an instance of `web` and holds a lock. A node's address names both, so each answer
is a set of addresses. Nothing here asks which of the two products runs.
"""

import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import dns.exception
import dns.message
import dns.query
import dns.rcode

from registry.client import AgentUnreachable, ApiError
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until

_CONFIG = {
    "service": {"name": "web", "check": {"ttl": "1h", "status": "passing"}},
    "performance": {"raft_multiplier": 5},  # the default, which `AgentProcess` lowers
}
_PAUSE_S = 0.2
_PATIENCE_S = 60
_ALIVE = 1

#: The ways to find instances.
DISCOVERY = ("DNS", "health", "watch")

#: None stands for an error.
Answer = set[str] | None


class Caller:
    """Repeats one question, and records each answer with the time of its arrival."""

    def __init__(self, name: str, ask: Callable[[], Answer]) -> None:
        self._name = name
        self._ask = ask
        self.answers: list[tuple[float, set[str]]] = []

    def run(self, ended: threading.Event) -> None:
        failures = AgentUnreachable, ApiError, OSError, EOFError, dns.exception.Timeout
        while not ended.wait(_PAUSE_S):
            with suppress(*failures):
                if (answer := self._ask()) is not None:
                    self.answers.append((time.monotonic(), answer))

    def wait_for(self, agent: AgentProcess, *, is_listed: bool, after_s: float) -> float:
        """Return the time of the first answer since `after_s` that lists, or lacks, the agent."""

        def times_s() -> list[float]:
            return [
                at_s
                for at_s, answer in self.answers
                if at_s >= after_s and (agent.address in answer) == is_listed
            ]

        wanted = f"{self._name} {'lists' if is_listed else 'lacks'} {agent.name}"
        wait_until(lambda: bool(times_s()), wanted, seconds=_PATIENCE_S)
        return times_s()[0]


class Site:
    """A cluster with a spare client agent, which a day may start.

    The program runs beside `observer`: the first client agent, or with `asks_server` a follower or
    the only server. Its instance and its lock must outlast the day, like those of all `untouched`.
    """

    def __init__(
        self, make: type[AgentCluster], root: Path, *, servers: int, clients: int, asks_server: bool
    ) -> None:
        self.cluster = make(root, servers=servers, clients=clients + 1, config=_CONFIG)
        self.spare = self.cluster.clients.pop()
        self.cluster.agents.remove(self.spare)
        self.untouched = list(self.cluster.agents)
        #: For each change and way to see it, the seconds until the program saw it.
        self.delays_s: dict[str, float] = {}
        self._asks_server = asks_server
        self._sessions: dict[str, str] = {}
        self._next_holder = ""
        self._taken: set[str] = set()
        self._watch_index = 0
        self._began_s = 0.0
        self._callers = {
            name: Caller(name, ask)
            for name, ask in (
                ("DNS", self._resolve),
                ("health", self._read_health),
                ("watch", self._watch),
                ("lock", self._take_locks),
                ("gossip", self._read_members),
            )
        }

    def prepare(self) -> None:
        """Start the agents, and wait until all instances are listed and all locks are held."""
        cluster = self.cluster.start()
        servers = cluster.followers() or cluster.servers
        self.observer = servers[0] if self._asks_server else cluster.clients[0]
        addresses = {each.address for each in cluster.agents}
        wait_until(
            lambda: self._read_health() == self._resolve() == addresses,
            "all instances",
            seconds=_PATIENCE_S,
        )
        for agent in cluster.agents:
            session = self._sessions[agent.address] = _create_session(agent)
            assert agent.client.put(f"/v1/kv/locks/{agent.address}", {"acquire": session}).json()
        self._next_holder = _create_session(self.observer, Checks=[])

    @contextmanager
    def observed(self) -> Iterator[None]:
        """Ask all questions during the block. Then check the untouched nodes, and kill all."""
        ended = threading.Event()
        callers = self._callers.values()
        with ThreadPoolExecutor(len(callers)) as threads:
            asking = threads.map(lambda caller: caller.run(ended), callers)
            try:
                wait_until(lambda: all(each.answers for each in callers), "the first answers")
                self._began_s = time.monotonic()
                yield
                self._check_untouched()
            finally:
                ended.set()
                self.close()  # this also ends the watch
            list(asking)

    def close(self) -> None:
        self.cluster.kill()
        self.spare.kill()

    def send(self, number: signal.Signals, *agents: AgentProcess) -> float:
        """Send a signal to these agents at once, and return the time."""
        sent_s = time.monotonic()
        for agent in agents:
            assert agent.process is not None
            self.untouched.remove(agent)
            agent.process.send_signal(number)
        return sent_s

    def verdict_s(self, agent: AgentProcess) -> float:
        """Wait until there is a leader whose gossip has lost the agent, and return the time."""
        return self._callers["gossip"].wait_for(agent, is_listed=False, after_s=self._began_s)

    def measure_removal(self, agent: AgentProcess, since_s: float) -> None:
        self._measure_absence(agent, DISCOVERY, "gone from {}", since_s)

    def measure_takeover(self, agent: AgentProcess, since_s: float) -> None:
        """The time includes the session's lock delay, of 15 s."""
        self._measure_absence(agent, ["lock"], "{} taken over", since_s)

    def measure_start(self, agent: AgentProcess) -> None:
        """Start the agent. The time counts from when it knows a leader."""
        started_s = time.monotonic()
        agent.start()
        ready_s = time.monotonic()
        for way in DISCOVERY:
            at_s = self._callers[way].wait_for(agent, is_listed=True, after_s=started_s)
            self._note(f"listed in {way}", at_s - ready_s)

    def _measure_absence(
        self, agent: AgentProcess, ways: Sequence[str], label: str, since_s: float
    ) -> None:
        for way in ways:
            at_s = self._callers[way].wait_for(agent, is_listed=False, after_s=self._began_s)
            self._note(label.format(way), at_s - since_s)

    def _note(self, label: str, delay_s: float) -> None:
        """Of several nodes, the slowest counts."""
        self.delays_s[label] = max(delay_s, self.delays_s.get(label, 0))

    def _check_untouched(self) -> None:
        holders = self._holders()
        for agent in self.untouched:
            assert holders[agent.address] == self._sessions[agent.address], f"{agent.name}'s lock"
            for way in DISCOVERY:
                answers = self._callers[way].answers
                assert all(agent.address in each for _, each in answers), f"{agent.name} in {way}"

    def _resolve(self) -> Answer:
        question = dns.message.make_query("web.service.consul", "A")
        reply = dns.query.tcp(question, self.observer.address, 10, self.observer.ports["dns"])
        if reply.rcode() == dns.rcode.SERVFAIL:
            return None
        return {record.address for records in reply.answer for record in records}

    def _read_health(self) -> Answer:
        return self._instances(index=0)[0]

    def _watch(self) -> Answer:
        answer, index = self._instances(self._watch_index)
        self._watch_index = index if index >= self._watch_index else 0
        return answer

    def _instances(self, index: int) -> tuple[set[str], int]:
        parameters = {"passing": True, "index": index or None}
        response = self.observer.client.get("/v1/health/service/web", parameters)
        return {each["Node"]["Address"] for each in response.json()}, response.index

    def _holders(self) -> dict[str, str]:
        entries = self.observer.client.kv_list("locks/")
        return {each["Key"].removeprefix("locks/"): each.get("Session", "") for each in entries}

    def _take_locks(self) -> Answer:
        """Try to acquire each free lock. Return those that the program does not hold yet."""
        client = self.observer.client
        for address, holder in self._holders().items():
            path = f"/v1/kv/locks/{address}"
            if not holder and client.put(path, {"acquire": self._next_holder}).json():
                self._taken.add(address)
        return self._sessions.keys() - self._taken

    def _read_members(self) -> Answer:
        if (leader := self.cluster.leader_now()) is None:
            return None
        members = leader.client.get("/v1/agent/members").json()
        return {each["Addr"] for each in members if each["Status"] == _ALIVE}


def _create_session(agent: AgentProcess, **fields: object) -> str:
    return str(agent.client.put("/v1/session/create", json_body=fields).json()["ID"])
