"""Agents of a real Consul in processes of their own, for the tests in `tests/from_consul`.

`REGISTRY_TEST_CONSUL` names the program; else it is `consul` on the path. Without one, a test is
skipped when it makes its first agent.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any, ClassVar
from weakref import WeakSet

import pytest

from benchmarks.programs import CONSUL_VARIABLE, Program, find_consul
from registry.client import Client, Settings
from registry.testing.agent_cluster import AgentCluster, loopback_address
from registry.testing.process import START_LIMIT_S, AgentProcess, wait_until
from support.access.authorities import ENCRYPT, VERIFY, FileAuthority

MASTER_TOKEN = "11111111-2222-3333-4444-555555555555"

#: A client of 1.7.3 with ACLs starts a task that reads its list of servers before it makes the
#: list. Now and then the task is faster, and the process ends before it has called any server.
_START_PANIC = re.compile(r"panic: .*nil pointer.*getServerList.*monitorACLMode", re.DOTALL)
#: The agent is past that race. With `auto_encrypt` it runs only once a server has answered.
_STARTED = re.compile(r"agent running!|AutoEncrypt")


def the_consul() -> Program:
    """Return the program, or skip the test."""
    if program := find_consul():
        return program
    pytest.skip(f"consul is not installed: put it on the PATH, or name it in {CONSUL_VARIABLE}")


@cache
def consul_version() -> tuple[int, ...]:
    """Return a version such as (1, 7, 3), or skip the test."""
    return tuple(map(int, re.findall(r"\d+", the_consul().version())[:3]))


def _defaults() -> dict[str, Any]:
    """Return the keys that keep Consul on its own ports."""
    keys: dict[str, Any] = {"disable_update_check": True}
    if consul_version() >= (1, 14):
        keys["ports"] = {"grpc_tls": -1}
    return keys


class ConsulAgent(AgentProcess):
    """`consul agent`, with the arguments and methods of `AgentProcess`; a single server by default.

    A client has `arguments=()` and `config=joining(server)`. `client` sends `token`.
    SIGTERM (`stop`) makes a client leave the pool, but not a server.
    """

    #: The agents whose logs `tests/from_consul/conftest.py` shows when a test fails.
    instances: ClassVar[WeakSet[ConsulAgent]] = WeakSet()

    def __init__(
        self,
        root: Path,
        *,
        arguments: Sequence[str] = ("-server", "-bootstrap"),
        config: Mapping[str, object] | None = None,
        name: str = "test-node",
        address: str = "127.0.0.1",
        ports: Mapping[str, int] | None = None,
        token: str = "",
    ) -> None:
        super().__init__(root, name=name, address=address, ports=ports)
        self._command = [*the_consul().command, "agent", f"-config-dir={self.config_dir}"]
        self._command += arguments
        self.write_config("01-consul.json", _defaults())
        self.write_config("02-given.json", dict(config or {}))
        use_token(self, token)
        self.instances.add(self)

    def start(self, *, wait: bool = True) -> ConsulAgent:
        """Start the agent, and start it again if it loses the race of `_START_PANIC`."""
        super().start(wait=False)
        self._wait(lambda: not self.is_running or bool(_STARTED.search(self._log_of_this_run())))
        if not self.is_running and _START_PANIC.search(self._log_of_this_run()):
            return self.start(wait=wait)
        if wait:
            self._wait(self.is_ready)
        return self

    def _wait(self, condition: Callable[[], bool]) -> None:
        wait_until(condition, lambda: f"a ready Consul:\n{self.log_tail()}", seconds=START_LIMIT_S)

    def _log_of_this_run(self) -> str:
        return self.log_path.read_bytes()[self._log_start :].decode(errors="replace")

    def __enter__(self) -> ConsulAgent:
        super().__enter__()
        return self

    def restart(self) -> None:
        """Kill the agent, so that it stays in the pool, and start it again."""
        self.kill()
        self.start()


class ConsulCluster(AgentCluster):
    """An `AgentCluster` of Consul's agents, named consul-server1, … and consul-client1, ….

    `config` is for every agent; `server_config` and `client_config` are merged into it.
    """

    def __init__(
        self,
        root: Path,
        *,
        servers: int = 3,
        clients: int = 0,
        config: Mapping[str, object] | None = None,
        server_config: Mapping[str, object] | None = None,
        client_config: Mapping[str, object] | None = None,
        token: str = "",
    ) -> None:
        def agent(name: str, keys: Mapping[str, object] | None, *arguments: str) -> AgentProcess:
            address = loopback_address()
            return ConsulAgent(
                root / name,
                arguments=arguments,
                config=keys,
                name=name,
                address=address,
                token=token,
            )

        server = ("-server", f"-bootstrap-expect={servers}")
        self.servers = [
            agent(f"consul-server{n + 1}", server_config, *server) for n in range(servers)
        ]
        self.clients = [agent(f"consul-client{n + 1}", client_config) for n in range(clients)]
        self.agents = self.servers + self.clients
        self._config = config or {}
        self._write_joining()


def joining(*agents: AgentProcess) -> dict[str, Any]:
    """Return the configuration keys that make an agent, Consul's or ours, join these."""
    addresses = [f"{agent.address}:{agent.ports['serf_lan']}" for agent in agents]
    return {"retry_join": addresses, "retry_interval": "1s"}


def use_token(agent: AgentProcess, token: str) -> None:
    """Make `agent.client` send a token. Without one, an agent with ACLs shows no members."""
    agent.client = Client(Settings(address=agent.http_address, token=token))


class FleetSecurity:
    """Configuration keys for a gossip key, mutual TLS between agents, and ACLs that deny.

    Consul and the registry take the same keys. HTTP stays plain. The agent token is the master's.
    """

    def __init__(self, directory: Path) -> None:
        self.authority = FileAuthority(directory)

    def server(self) -> dict[str, Any]:
        return self._keys("server.dc1.consul", master=MASTER_TOKEN, agent=MASTER_TOKEN)

    def client(self) -> dict[str, Any]:
        return self._keys("client.dc1.consul", agent=MASTER_TOKEN)

    def _keys(self, name: str, **tokens: str) -> dict[str, Any]:
        acl = {"enabled": True, "default_policy": "deny", "tokens": tokens}
        tls = VERIFY | self.authority.issue(name)
        return {**ENCRYPT, **tls, "primary_datacenter": "dc1", "acl": acl}
