"""A Consul fleet with ACLs, gossip key and TLS, and the servers of the registry that replace it."""

from __future__ import annotations

import shlex
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from registry.client import Client, Settings
from registry.testing.agent_cluster import AgentCluster, Host
from registry.testing.process import AgentProcess
from support.from_consul.consul import (
    MASTER_TOKEN,
    ConsulCluster,
    FleetSecurity,
    joining,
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

BRIDGE = {"plugins": {"settings": {"consul-bridge": {"enabled": True}}}}

NODE_META = {"rack": "r1"}

#: Each client has "web" in a file. "api" and "jobs" are registered over HTTP.
SERVICES = ("web", "api", "jobs")

#: A campaign has the timing of production. On a shared machine, a process that stalls or starts
#: slowly must not count as failed, nor must a lock give up.
_TIMING: dict[str, Any] = {"performance": {"raft_multiplier": 5}}
if not IS_CAMPAIGN:
    _TIMING["gossip_lan"] = {"suspicion_mult": 200}


class Fleet:
    """Entering starts Consul's agents with their services, and our servers beside them."""

    def __init__(self, root: Path, *, servers: int = 3, clients: int = 3, new: int = 3) -> None:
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
        self.new = AgentCluster(root, servers=new, config=security.server() | _TIMING | BRIDGE)
        # As on real machines, all have the same ports. `from-consul` finds other servers by that.
        ports = self.old.agents[0].ports
        for cluster in self.old, self.new:
            cluster.move([Host(agent.address, ports) for agent in cluster.agents])
            for agent in cluster.agents:
                use_token(agent, MASTER_TOKEN)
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
        for agent in (*self.clients, *self.old.agents, *self.new.agents):
            agent.kill()

    def _start(self, target: str) -> None:
        for server in self.old.servers:
            server.start(wait=False)
        self.new.start(wait=False)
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
        if self.new.servers:
            self.new.start()
        self.wait_until_resolved()

    def wait_until_resolved(self) -> None:
        # Each server too, because any of them may answer a client's DNS question.
        agents = (*self.hosts, *self.old.running)
        eventually(lambda: all(map(self._resolves_all, agents)), "all services")

    def _create_tokens(self) -> None:
        client = self.old.servers[0].client
        # Consul's servers begin in the legacy mode of ACLs.
        eventually(lambda: client.get("/v1/acl/policies").json(), "Consul's ACLs")
        for name, rules in ("app", _APP_RULES), ("dns", _DNS_RULES):
            client.put("/v1/acl/policy", json_body={"Name": name, "Rules": rules})
        app = {"SecretID": APP_TOKEN, "Policies": [{"Name": "app"}]}
        client.put("/v1/acl/token", json_body=app)
        path, anonymous = f"/v1/acl/token/{_ANONYMOUS}", {"Policies": [{"Name": "dns"}]}
        eventually(lambda: client.put(path, json_body=anonymous), "the anonymous token")

    @property
    def addresses(self) -> set[str]:
        return {client.address for client in self.hosts}

    def _resolves_all(self, client: AgentProcess) -> bool:
        return all(resolve(client, service) == self.addresses for service in SERVICES)

    @contextmanager
    def under_load(
        self, *, is_patient: bool = not IS_CAMPAIGN
    ) -> Iterator[tuple[FleetLoad, HeldLock]]:
        """Run the applications through all hosts, with the lock on the last one.

        A patient holder of the lock outlasts any pause, so only the servers can take it away.
        """
        options = ["-monitor-retry=120"] if is_patient else []
        load = FleetLoad(self.hosts, APP_TOKEN, dict.fromkeys(SERVICES, self.addresses))
        lock = HeldLock(self.hosts[-1], APP_TOKEN, self._root / "lock.log", *options)
        # `consul lock` stops renewing its session after a pause of 7.5 s.
        renewals = [partial(lock.renew, each) for each in self.hosts if is_patient]
        with lock, load.running(self.kill, *renewals):
            load.wait_until_served()
            yield load, lock

    @contextmanager
    def switching(self, *flags: str) -> Iterator[subprocess.Popen[str]]:
        """Start `registry from-consul run`. Both of its outputs are in `stdout`."""
        pids = self._root / "pids"
        pids.mkdir(exist_ok=True)
        for server in self.old.servers:
            assert server.process is not None
            (pids / server.name).write_text(str(server.process.pid))
        stop = f"cd {shlex.quote(str(pids))} && kill -KILL $(cat {{name}})"
        if not IS_CAMPAIGN:
            # The run waits until gossip has dropped the first server, which would take minutes.
            leave = shlex.join([*the_consul().command, "force-leave", f"-token={MASTER_TOKEN}"])
            tries = (
                f"{leave} -http-addr={each.http_address} {{name}}" for each in self.old.servers
            )
            stop += f" && if mkdir first 2>/dev/null; then {' || '.join(tries)}; fi"
        command = [sys.executable, "-m", "registry", "from-consul", "run"]
        command += [f"-http-addr={self.new.servers[0].http_address}", f"-token={MASTER_TOKEN}"]
        command += [f"-source-token={MASTER_TOKEN}", f"-stop-command={stop}"]
        with subprocess.Popen(
            [*command, *flags, f"http://{self.old.clients[0].http_address}"],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    def replace_client(self, number: int) -> None:
        """Start our agent on the files and ports of a Consul client, which must not leave."""
        old = self.clients[number]
        new = AgentProcess(
            old.root, arguments=(), name=old.name, address=old.address, ports=old.ports
        )
        use_token(new, MASTER_TOKEN)
        old.kill()
        new.write_config("10-cluster.json", joining(*self.new.servers) | _TIMING)
        self.clients[number] = new
        new.start()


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
