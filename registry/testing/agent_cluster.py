"""A cluster of real agent processes, servers and clients, on loopback or on given hosts.

Each agent has its own loopback address, so the ports of a stopped agent stay free until it
restarts: the connections of the other agents take their local ports from 127.0.0.1.
macOS has only 127.0.0.1, so there the agents differ only in their ports.
"""

import itertools
import os
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Any

from registry.client import AgentUnreachable, ApiError
from registry.membership.agent_tags import cluster_of, is_consul
from registry.testing.process import START_LIMIT_S, AgentProcess, wait_until

_addresses = itertools.count(1)


def has_many_loopback_addresses() -> bool:
    """Return whether this machine answers on all of 127.0.0.0/8, as Linux does."""
    with socket.socket() as probe:
        try:
            probe.bind(("127.64.0.1", 0))
        except OSError:
            return False
    return True


def loopback_address() -> str:
    """Return an unused address in 127.0.0.0/8, away from the common ones.

    The process id is part of it, so parallel test workers get different addresses.
    Returns 127.0.0.1 on a machine that has no other loopback address.
    """
    if not has_many_loopback_addresses():
        return "127.0.0.1"
    number = next(_addresses)
    pid = os.getpid()
    return f"127.{64 + number // 250 % 64}.{pid % 250}.{1 + (number + pid // 250) % 250}"


@dataclass(frozen=True, slots=True)
class Host:
    """Where an agent runs: its address and its ports (None = free ones).

    `prefix` comes before its command line, for example `ip netns exec NAME`.
    """

    address: str
    ports: Mapping[str, int] | None = None
    prefix: Sequence[str] = ()


class AgentCluster:
    """A cluster of agent processes, named server1, server2, … and client1, client2, ….

    Entering the context starts all agents and waits until they agree on a leader and see each other
    alive; leaving it kills them. `config` and `arguments` apply to every agent,
    `server_arguments` only to the servers.
    """

    def __init__(
        self,
        root: Path,
        *,
        servers: int = 3,
        clients: int = 0,
        config: Mapping[str, object] | None = None,
        hosts: Sequence[Host] | None = None,
        arguments: Sequence[str] = (),
        server_arguments: Sequence[str] = (),
    ) -> None:
        names = [f"server{number + 1}" for number in range(servers)]
        names += [f"client{number + 1}" for number in range(clients)]
        if hosts is None:
            hosts = [Host(loopback_address()) for _ in names]
        server = ("-server", f"-bootstrap-expect={servers}", *server_arguments)
        self.agents = [
            AgentProcess(
                root / name,
                arguments=(*(server if at < servers else ()), *arguments),
                name=name,
                address=host.address,
                ports=host.ports,
                prefix=host.prefix,
            )
            for at, (name, host) in enumerate(zip(names, hosts, strict=True))
        ]
        self.servers, self.clients = self.agents[:servers], self.agents[servers:]
        self._config = config or {}
        self._write_joining()

    def _write_joining(self) -> None:
        joining = {
            "retry_join": [f"{each.address}:{each.ports['serf_lan']}" for each in self.servers],
            "retry_interval": "1s",
        }
        for agent in self.agents:
            agent.write_config("10-cluster.json", {**joining, **self._config})

    def move(self, hosts: Sequence[Host]) -> None:
        """Set new addresses, in the order of `agents`. They apply from the next start."""
        for agent, host in zip(self.agents, hosts, strict=True):
            agent.move(host.address, host.ports)
        self._write_joining()

    def start(self, *, wait: bool = True) -> AgentCluster:
        """Start every agent that is not running."""
        for agent in self.agents:
            if not agent.is_running:
                agent.start(wait=False)
        if wait:
            wait_until(self.is_whole, self._missing, seconds=START_LIMIT_S)
        return self

    @property
    def running(self) -> list[AgentProcess]:
        return [agent for agent in self.agents if agent.is_running]

    def is_whole(self) -> bool:
        """Return whether all agents run, know their cluster and its leader, and see each other."""
        names = {agent.name for agent in self.agents}
        return (
            len(self.running) == len(self.agents)
            and self.leader_now() is not None
            and all(agent.is_ready() and alive_seen_by(agent) == names for agent in self.agents)
            and all(map(_knows_its_cluster, self.agents))
        )

    def leader_now(self) -> AgentProcess | None:
        """Return the leader that all running servers agree on, or None if they disagree."""
        running = [server for server in self.servers if server.is_running]
        said = {_leader_seen_by(server) for server in running}
        if len(said) != 1:
            return None
        return next((each for each in running if {rpc_address(each)} == said), None)

    def leader(self, *, seconds: float = 20.0) -> AgentProcess:
        """Wait until the servers agree on a leader, and return it."""
        wait_until(lambda: self.leader_now() is not None, self._missing, seconds=seconds)
        leader = self.leader_now()
        return leader if leader is not None else self.leader(seconds=seconds)

    def followers(self) -> list[AgentProcess]:
        leader = self.leader()
        return [server for server in self.servers if server is not leader and server.is_running]

    def kill(self) -> None:
        for agent in self.agents:
            agent.kill()

    def _missing(self) -> str:
        logs = "\n".join(f"--- {agent.name}\n{agent.log_tail(1500)}" for agent in self.agents)
        return f"a cluster that agrees on its leader and its members; logs:\n{logs}"

    def __enter__(self) -> AgentCluster:
        try:
            return self.start()
        except BaseException:
            self.kill()
            raise

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.kill()


def rpc_address(agent: AgentProcess) -> str:
    """Return the server's address as `/v1/status/leader` shows it."""
    return f"{agent.address}:{agent.ports['server']}"


def alive_seen_by(agent: AgentProcess) -> set[str]:
    """Return the names of the members that an agent sees alive; empty if it does not answer.

    Raises AssertionError if the agent has exited.
    """
    agent.check_running()
    return {member["Name"] for member in _members_seen_by(agent) if member["Status"] == 1}


def _knows_its_cluster(agent: AgentProcess) -> bool:
    """A client agent that joined before the cluster was founded learns the cluster's id by gossip,
    a moment later. Until then it could not tell new servers from the ones that it had."""
    tags = {member["Name"]: member["Tags"] for member in _members_seen_by(agent)}
    has_consul = any(map(is_consul, tags.values()))  # Consul's clusters have no id
    return has_consul or bool(cluster_of(tags.get(agent.name, {})))


def _members_seen_by(agent: AgentProcess) -> list[dict[str, Any]]:
    with suppress(AgentUnreachable, ApiError):
        return list(agent.client.get("/v1/agent/members", timeout=2).json())
    return []


def _leader_seen_by(agent: AgentProcess) -> str:
    with suppress(AgentUnreachable, ApiError):
        return str(agent.client.get("/v1/status/leader", timeout=2).json())
    return ""
