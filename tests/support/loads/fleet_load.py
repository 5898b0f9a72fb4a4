"""What the applications of a fleet do through their agents, and whether they were let down.

The load knows the agents only by address, so it goes on when another program takes their ports.
"""

import os
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import count, pairwise
from pathlib import Path
from typing import Any

import dns.exception
import dns.message
import dns.query
import dns.rcode

from registry.client import AgentUnreachable, ApiError, Client, Settings
from registry.testing.process import START_LIMIT_S, AgentProcess, wait_until
from support.from_consul.consul import the_consul

#: Pause between two requests of one kind to one agent.
PAUSE_S = 0.1

#: Longer than any test, so that only a change ends a blocking read.
WATCH_WAIT = "10m"

#: The time after which a resolver asks again.
DNS_TIMEOUT_S = 2.0

#: Longer than an agent holds a request while there is no leader.
REQUEST_TIMEOUT_S = 30.0


def eventually(request: Callable[[], Any], what: str) -> Any:
    """Repeat a request until it gives a true value, and return that. Agents may be starting."""
    last: list[Any] = [None]

    def succeeds() -> bool:
        try:
            last[0] = request()
        except (AgentUnreachable, ApiError) as error:
            last[0] = error
            return False
        return bool(last[0])

    wait_until(succeeds, lambda: f"{what}; the last result: {last[0]!r}", seconds=START_LIMIT_S)
    return last[0]


def resolve(agent: AgentProcess, service: str) -> set[str] | str:
    """Return the addresses of a service, or "SERVFAIL", or "no answer"."""
    question = dns.message.make_query(f"{service}.service.consul", "A")
    try:
        # The late answer to an earlier question may reach a port that is used again.
        answer = dns.query.udp(
            question,
            agent.address,
            DNS_TIMEOUT_S,
            agent.ports["dns"],
            ignore_unexpected=True,
            ignore_errors=True,
        )
    except dns.exception.Timeout, OSError:
        return "no answer"
    if answer.rcode() == dns.rcode.SERVFAIL:
        return "SERVFAIL"
    return {str(record) for records in answer.answer for record in records}


class FleetLoad:
    """Through each agent: a writer that also deletes, a watcher, and DNS questions for `services`.

    `services` has the addresses of the healthy instances of each service.
    """

    def __init__(
        self, agents: Sequence[AgentProcess], token: str, services: Mapping[str, set[str]]
    ) -> None:
        self._agents = agents
        self._services = services
        self._clients = {
            each.name: Client(Settings(address=each.http_address, token=token)) for each in agents
        }
        self._is_over = threading.Event()
        self._changes = count(1)
        #: By agent: each acknowledged key, and when it was acknowledged.
        self._written: dict[str, list[tuple[str, float]]] = {name: [] for name in self._clients}
        #: Each key whose deletion was sent, and whether that was acknowledged.
        self.deleted: dict[str, bool] = {}
        self._watched = dict.fromkeys(self._clients, b"")
        self._resolved: Counter[str] = Counter()
        self._wrong_answers: list[str] = []
        #: Names the step of the test, in failures and in `dns`.
        self.phase = "start"
        #: By phase and service: the address that may be missing. `dns` counts these answers.
        self.excused: dict[tuple[str, str], str] = {}
        #: The number of DNS questions by phase and outcome.
        self.dns: Counter[tuple[str, str]] = Counter()

    @contextmanager
    def running(
        self, stop_agents: Callable[[], None], *chores: Callable[[], None]
    ) -> Iterator[FleetLoad]:
        """Run the load during the block, and each of `chores` once a second.

        Only the end of their agents ends the watchers.
        """
        threads = [
            threading.Thread(target=work, args=(agent,))
            for agent in self._agents
            for work in (self._write, self._watch, self._resolve)
        ]
        threads += [threading.Thread(target=self._repeat, args=(chore,)) for chore in chores]
        for thread in threads:
            thread.start()
        try:
            yield self
        finally:
            self._is_over.set()
            stop_agents()
            for thread in threads:
                thread.join()

    def wait_until_served(self) -> None:
        """Change the watched key. Return when each agent has served each kind of request anew."""
        value = b"%d" % next(self._changes)
        writes = {n: len(keys) for n, keys in self._written.items()}
        answers = self._resolved.copy()
        eventually(lambda: self._any.kv_put("load/watched", value), "a write")

        def missing() -> list[str]:
            return [
                f"{kind} through {name}"
                for name in self._clients
                for kind, is_served in (
                    ("a write", len(self._written[name]) > writes[name]),
                    ("the watched change", self._watched[name] == value),
                    ("a DNS answer", self._resolved[name] > answers[name]),
                )
                if not is_served
            ]

        wait_until(lambda: not missing(), lambda: f"{self.phase}: {missing()}", seconds=60)

    def failures(self) -> list[str]:
        """Return the acknowledged writes and deletions that are lost, and the wrong DNS answers."""
        written = [key for keys in self._written.values() for key, _ in list(keys)]
        deleted = {key for key, is_done in self.deleted.copy().items() if is_done}
        found = eventually(
            lambda: self._any.get("/v1/kv/load/", {"keys": True, "consistent": True}).json(), "keys"
        )
        lost = [f"{key} is lost" for key in set(written) - set(found) - set(self.deleted)]
        back = [f"{key} is back" for key in deleted & set(found)]
        return sorted(lost + back) + self._wrong_answers

    def longest_pause_s(self, since: float = 0) -> float:
        """Return the longest time between two acknowledged writes through one agent."""
        pairs = (pair for keys in self._written.values() for pair in pairwise(keys))
        return max(b - a for (_, a), (_, b) in pairs if b > since)

    def summary(self) -> str:
        writes = sum(map(len, self._written.values()))
        answers = ", ".join(f"{phase} {what}: {n}" for (phase, what), n in self.dns.items())
        return f"{writes} writes, longest pause {self.longest_pause_s():.1f} s; DNS: {answers}"

    @property
    def _any(self) -> Client:
        return next(iter(self._clients.values()))

    def _turns(self) -> Iterator[int]:
        for number in count():
            if self._is_over.wait(PAUSE_S):
                return
            yield number

    def _repeat(self, chore: Callable[[], None]) -> None:
        while not self._is_over.wait(1):
            chore()

    def _write(self, agent: AgentProcess) -> None:
        client = self._clients[agent.name]
        written = self._written[agent.name]
        for number in self._turns():
            key = f"load/{agent.name}/{number}"
            with suppress(AgentUnreachable, ApiError):
                if client.put(f"/v1/kv/{key}", body=b"x", timeout=REQUEST_TIMEOUT_S).json():
                    written.append((key, time.monotonic()))
                    if len(written) % 8 == 0:
                        self._delete(client, written[len(written) // 4][0])

    def _delete(self, client: Client, key: str) -> None:
        self.deleted[key] = False
        answer = client.request("DELETE", f"/v1/kv/{key}", timeout=REQUEST_TIMEOUT_S)
        self.deleted[key] = answer.json()

    def _watch(self, agent: AgentProcess) -> None:
        """Keep the index through errors, so that a cluster with lower indexes would not answer."""
        client = self._clients[agent.name]
        index = 0
        for _ in self._turns():
            with suppress(AgentUnreachable, ApiError):
                parameters = {"raw": True, "index": index, "wait": WATCH_WAIT}
                answer = client.get("/v1/kv/load/watched", parameters, accept=(200, 404))
                self._watched[agent.name], index = answer.body, max(index, answer.index)

    def _resolve(self, agent: AgentProcess) -> None:
        services = list(self._services)
        for number in self._turns():
            service = services[number % len(services)]
            found = resolve(agent, service)
            self.dns[self.phase, found if isinstance(found, str) else "answered"] += 1
            if isinstance(found, set):
                missing = self._services[service] - found
                if missing == {self.excused.get((self.phase, service))}:
                    self.dns[self.phase, "excused"] += 1
                elif missing:
                    self._wrong_answers.append(
                        f"{self.phase}: {agent.name} answers for {service} without {missing}"
                    )
                self._resolved[agent.name] += 1


class HeldLock:
    """A real `consul lock`, whose program runs until `release`."""

    def __init__(self, agent: AgentProcess, token: str, log_path: Path, *options: str) -> None:
        self._client = Client(Settings(address=agent.http_address, token=token))
        self._log_path = log_path
        command = [*the_consul().command, "lock", "-verbose", "-pass-stdin", "-shell=false"]
        with log_path.open("wb") as log:
            self._process = subprocess.Popen(
                [*command, *options, "job", "cat"],
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                env={
                    **os.environ,
                    "CONSUL_HTTP_ADDR": agent.http_address,
                    "CONSUL_HTTP_TOKEN": token,
                },
            )
        self._held = ("", 0)

    def __enter__(self) -> HeldLock:
        try:
            wait_until(lambda: "Starting handler" in self._log(), self._log, seconds=START_LIMIT_S)
            self._held = self._holder()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.communicate()

    def renew(self, agent: AgentProcess) -> None:
        """Renew the session through this agent, if it answers."""
        with suppress(AgentUnreachable, ApiError):
            agent.client.put(f"/v1/session/renew/{self._held[0]}", timeout=REQUEST_TIMEOUT_S)

    def failures(self) -> list[str]:
        """Return nothing if the lock has had one holder all the time, who knows it."""
        if (now := self._holder()) != self._held:
            return [f"the lock was held by {self._held}, and is by {now}:\n{self._log()}"]
        if "Lock lost" in self._log() or self._process.poll() is not None:
            return [f"the holder of the lock has given up:\n{self._log()}"]
        return []

    def release(self) -> None:
        """End the program, and assert that the holder frees the lock."""
        self._process.communicate(timeout=START_LIMIT_S)
        assert (self._process.returncode, self._holder()[0]) == (0, ""), self._log()

    def _holder(self) -> tuple[str, int]:
        """Return the session, and how often the lock was acquired."""
        path = "/v1/kv/job/.lock"
        answer = eventually(lambda: self._client.get(path, accept=(200, 404)), "the lock")
        (entry,) = answer.json() if answer.status == 200 else [{}]
        return entry.get("Session", ""), entry.get("LockIndex", 0)

    def _log(self) -> str:
        return self._log_path.read_text()
