"""More applications for `fleet_load`: readers of health, and users of revoked tokens."""

import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import product
from typing import Any

from registry.client import AgentUnreachable, ApiError, Client, Settings
from registry.testing.process import AgentProcess, wait_until
from support.loads.fleet_load import PAUSE_S, REQUEST_TIMEOUT_S, WATCH_WAIT, eventually

#: Each agent has an instance, whose port counts the changes.
SERVICE = "beacon"

#: From 1.10 on, a client of Consul answers all of these from a stream.
_READERS: dict[str, dict[str, Any]] = {
    "watcher": {"wait": WATCH_WAIT},
    "new watcher": {"index": 1, "wait": "2s"},
    "cached reader": {"cached": True},
}

#: After errors, the cache of a Consul agent backs off: by 2 to 4 s, and then twice as long each
#: time. So a pause of 15 s can end in a wait of 32 s. A frozen reader would need ten minutes.
_FRESH_LIMIT_S = 40


class FleetReaders:
    """Through each agent: one reader of each kind, and requests with every revoked token."""

    def __init__(self, agents: Sequence[AgentProcess], token: str) -> None:
        self._agents = agents
        self._token = token
        self._is_over = threading.Event()
        self._port = 0
        #: By agent and reader: the ports in the last answer, and the highest index.
        self._ports: dict[tuple[str, str], set[int]] = {}
        self._indexes: Counter[tuple[str, str]] = Counter()
        self._valid = self._new_token()
        self._revoked: list[str] = []
        self._harms: list[str] = []

    @contextmanager
    def running(self, stop_agents: Callable[[], None]) -> Iterator[FleetReaders]:
        self.change()
        chores = [partial(self._read, *each) for each in product(self._agents, _READERS)]
        chores += [partial(self._use_revoked, agent) for agent in self._agents]
        threads = [threading.Thread(target=self._repeat, args=(each,)) for each in chores]
        for thread in threads:
            thread.start()
        try:
            self.wait_until_served()
            self._harms.clear()  # of the time before the first registration had arrived
            yield self
        finally:
            self._is_over.set()
            stop_agents()
            for thread in threads:
                thread.join()

    def change(self) -> None:
        self._port += 1
        path = "/v1/agent/service/register"
        service = {"Name": SERVICE, "Port": self._port}
        for agent in self._agents:
            eventually(partial(_client(agent, self._token).put, path, json_body=service), SERVICE)

    def behind(self) -> list[str]:
        """Return the readers that have not seen the last change."""
        return [
            f"the {reader} at {agent.name} is frozen"
            for agent, reader in product(self._agents, _READERS)
            if self._ports.get((agent.name, reader)) != {self._port}
        ]

    def wait_until_served(self) -> None:
        """Return when each reader has seen a new change, and each agent takes the valid token."""
        self.change()
        wait_until(lambda: not self.behind(), lambda: str(self.behind()), seconds=_FRESH_LIMIT_S)
        for agent in self._agents:
            eventually(partial(_read_key, agent, self._valid["SecretID"]), "the valid token")
            self._use_revoked(agent)

    def replace_token(self) -> None:
        """Revoke the token that has worked so far, and create the next."""
        old, self._valid = self._valid, self._new_token()
        self._agents[0].client.request("DELETE", f"/v1/acl/token/{old['AccessorID']}")
        self._revoked.append(old["SecretID"])

    def failures(self) -> list[str]:
        return [f"{harm} ({times} times)" for harm, times in Counter(list(self._harms)).items()]

    def _new_token(self) -> Any:
        token = {"Policies": [{"Name": "app"}]}
        return self._agents[0].client.put("/v1/acl/token", json_body=token).json()

    def _repeat(self, chore: Callable[[], None]) -> None:
        while not self._is_over.wait(2 * PAUSE_S):
            chore()

    def _read(self, agent: AgentProcess, reader: str) -> None:
        key = (agent.name, reader)
        query = {"passing": True, **_READERS[reader]}
        if reader == "watcher":  # it never lowers its index, so lower indexes would freeze it
            query["index"] = self._indexes[key]
        with suppress(AgentUnreachable, ApiError):
            answer = _client(agent, self._token).get(f"/v1/health/service/{SERVICE}", query)
            ports = [each["Service"]["Port"] for each in answer.json()]
            is_whole = len(ports) == len(self._agents)
            if not is_whole:
                self._harms.append(f"the {reader} at {agent.name} got {len(ports)} instances")
            self._ports[key] = set(ports) if is_whole else set()
            self._indexes[key] = max(self._indexes[key], answer.index)

    def _use_revoked(self, agent: AgentProcess) -> None:
        for secret in self._revoked:
            with suppress(AgentUnreachable, ApiError):
                _read_key(agent, secret)
                self._harms.append(f"a revoked token works at {agent.name}")


def _client(agent: AgentProcess, token: str) -> Client:
    return Client(Settings(address=agent.http_address, token=token))


def _read_key(agent: AgentProcess, token: str) -> object:
    return _client(agent, token).get("/v1/kv/load/watched", timeout=REQUEST_TIMEOUT_S)
