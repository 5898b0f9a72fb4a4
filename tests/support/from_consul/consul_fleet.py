"""A Consul fleet with ACLs, gossip key and TLS, and the servers of the registry that replace it."""

import socket
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from registry.client import Client, Settings
from registry.testing.agent_cluster import Host
from registry.testing.process import AgentProcess
from support.from_consul.consul import (
    MASTER_TOKEN,
    ConsulCluster,
    FleetSecurity,
    the_consul,
    use_token,
)
from support.loads.fleet_load import FleetLoad, HeldLock, eventually, resolve
from support.runs.campaign import IS_CAMPAIGN

APP_TOKEN = "aaaaaaaa-2222-3333-4444-555555555555"
_ANONYMOUS = "00000000-0000-0000-0000-000000000002"

_APP_RULES = """
key_prefix "" { policy = "write" }
session_prefix "" { policy = "write" }
service_prefix "" { policy = "write" }
node_prefix "" { policy = "read" }
agent_prefix "" { policy = "read" }
"""
_DNS_RULES = 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }'

BRIDGE = {"plugins": {"settings": {"consul-move": {"bridge": True}}}}
#: For a server whose files Consul reads too.
BRIDGE_FLAG = "-hcl=plugins { settings { consul-move { bridge = true } } }"

NODE_META = {"rack": "r1"}

#: Each client has "web" in a file. "api" and "jobs" are registered over HTTP.
SERVICES = ("web", "api", "jobs")

#: A campaign has the timing of production. On a shared machine, a process that stalls or starts
#: slowly must not count as failed, nor must a lock give up.
_TIMING: dict[str, Any] = {"performance": {"raft_multiplier": 5}}
if not IS_CAMPAIGN:
    _TIMING["gossip_lan"] = {"suspicion_mult": 200}


def wait_for_acls(agents: Sequence[AgentProcess]) -> None:
    """Wait out the legacy mode of ACLs, in which Consul 1.8 starts. A follower ends it late."""
    eventually(
        lambda: all(each.client.get("/v1/acl/policies").json() for each in agents),
        "the end of the legacy mode of ACLs",
    )


class Fleet:
    """Entering starts Consul's agents with their services."""

    def __init__(self, root: Path, *, servers: int = 3, clients: int = 3) -> None:
        self._root = root
        security = FleetSecurity(root / "tls")
        self.old = ConsulCluster(
            root,
            servers=servers,
            clients=clients,
            config=_TIMING,
            server_config=security.server(),
            client_config=security.client()
            | {"node_meta": NODE_META, "disable_remote_exec": False},
        )
        # As on real machines, all have the same ports. `to-consul` finds other servers by that.
        ports = self.old.agents[0].ports
        self.old.move([Host(agent.address, ports) for agent in self.old.agents])
        for agent in self.old.agents:
            use_token(agent, MASTER_TOKEN)
        #: Our servers, with the names, addresses, flags and files of Consul's.
        self.ours = [_successor(each, servers, has_bridge=clients > 0) for each in self.old.servers]
        #: The agent that runs on each client node now.
        self.clients = list(self.old.clients)
        #: The nodes with applications: the clients, or else the servers.
        self.hosts = self.clients or self.old.servers
        self._stack = ExitStack()

    def __enter__(self) -> Fleet:
        with ExitStack() as stack:
            stack.callback(self.kill)
            self._start(stack.enter_context(_listening()))
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def kill(self) -> None:
        for agent in (*self.clients, *self.old.agents, *self.ours):
            agent.kill()

    def _start(self, target: str) -> None:
        for server in self.old.servers:
            server.start(wait=False)
        self._create_tokens()
        check = {"tcp": target, "interval": "1s", "timeout": "60s"}
        for client in self.hosts:
            web = {"name": "web", "port": 80, "token": APP_TOKEN, "check": check}
            client.write_config("web.json", {"service": web})
            if client.is_running:
                eventually(partial(client.client.put, "/v1/agent/reload"), "a reload")
        self.old.start()
        for client in self.hosts:
            _register(client, "api", {"TCP": target, "Interval": "1s", "Timeout": "60s"})
            _register(client, "jobs", {"TTL": "1h"})
            client.client.put("/v1/agent/check/pass/service:jobs")
        self.wait_until_resolved()

    def wait_until_resolved(self) -> None:
        # Each server too, because any of them may answer a client's DNS question.
        agents = (*self.hosts, *self.old.running)
        eventually(lambda: all(map(self._resolves_all, agents)), "all services")

    def _create_tokens(self) -> None:
        client = self.old.servers[0].client
        wait_for_acls(self.old.servers)
        for name, rules in ("app", _APP_RULES), ("dns", _DNS_RULES):
            client.put("/v1/acl/policy", json_body={"Name": name, "Rules": rules})
        app = {"SecretID": APP_TOKEN, "Policies": [{"Name": "app"}]}
        client.put("/v1/acl/token", json_body=app)
        path = f"/v1/acl/token/{_ANONYMOUS}"
        anonymous = {"Policies": [{"Name": "dns"}]}
        eventually(lambda: client.put(path, json_body=anonymous), "the anonymous token")

    @property
    def addresses(self) -> set[str]:
        return {client.address for client in self.hosts}

    def _resolves_all(self, client: AgentProcess) -> bool:
        return all(resolve(client, service) == self.addresses for service in SERVICES)

    @contextmanager
    def under_load(self) -> Iterator[tuple[FleetLoad, HeldLock]]:
        """Run the applications through all hosts, with the lock on the last one.

        The holder of the lock outlasts any pause, so only the servers can take the lock away.
        """
        load = FleetLoad(self.hosts, APP_TOKEN, dict.fromkeys(SERVICES, self.addresses))
        lock = HeldLock(self.hosts[-1], APP_TOKEN, self._root / "lock.log", "-monitor-retry=120")
        # `consul lock` stops renewing its session after a pause of 7.5 s.
        renewals = [partial(lock.renew, each) for each in self.hosts]
        with lock, load.running(self.kill, *renewals):
            load.wait_until_served()
            yield load, lock

    def replace_client(self, number: int) -> None:
        """Start our agent on the files and ports of a Consul client, which must not leave."""
        old = self.clients[number]
        new = AgentProcess(
            old.root, arguments=(), name=old.name, address=old.address, ports=old.ports
        )
        use_token(new, MASTER_TOKEN)
        old.kill()
        self.clients[number] = new
        new.start()


def _successor(consul: AgentProcess, servers: int, *, has_bridge: bool) -> AgentProcess:
    server = AgentProcess(
        consul.root,
        arguments=("-server", f"-bootstrap-expect={servers}", *[BRIDGE_FLAG] * has_bridge),
        name=consul.name,
        address=consul.address,
        ports=consul.ports,
        prefix=("env", f"REGISTRY_CONSUL_PROGRAM={the_consul().command[0]}"),
    )
    use_token(server, MASTER_TOKEN)
    return server


def _register(client: AgentProcess, name: str, check: dict[str, str]) -> None:
    application = Client(Settings(address=client.http_address, token=APP_TOKEN))
    service = {"Name": name, "Port": 80, "Check": check}
    eventually(lambda: application.put("/v1/agent/service/register", json_body=service), name)


@contextmanager
def _listening() -> Iterator[str]:
    """Yield an address that passes TCP checks."""

    def accept() -> None:
        with suppress(OSError):
            while True:
                with suppress(ConnectionError):
                    listener.accept()[0].close()

    with socket.create_server(("127.0.0.1", 0), backlog=1024) as listener:
        thread = threading.Thread(target=accept)
        thread.start()
        try:
            yield f"127.0.0.1:{listener.getsockname()[1]}"
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()
