"""A load that uses no name twice, and removes all that it creates.

So the live data stays the same, and whatever grows is something that an agent remembers.
"""

import random
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import dns.message
import dns.query

from registry.client import Client, Settings
from registry.testing.process import AgentProcess

ROOT = "5a0c1d52-7d0e-4c59-9b5e-0f3a6f6c2e11"
ACL = {
    "enabled": True,
    "default_policy": "deny",
    "tokens": {"initial_management": ROOT, "agent": ROOT, "default": ROOT},
}
#: The size of an application's configuration. Smaller ones need hours to fill their default cache.
_CONFIG_BYTES = 16 << 10
_RULES = """
key_prefix "soak/NAME/" { policy = "write" }
service_prefix "NAME" { policy = "write" }
node_prefix "" { policy = "write" }
session_prefix "" { policy = "write" }
event "NAME" { policy = "write" }
"""


def run_round(agents: Sequence[AgentProcess], number: int) -> None:
    """Let each agent write once while its neighbour reads. All rounds do the same work."""

    def run_job(at: int) -> None:
        _Job(f"job{number:06}-{at}", agents[at], agents[at - 1]).run()

    with ThreadPoolExecutor(len(agents)) as threads:
        jobs = [threads.submit(run_job, at) for at in range(len(agents))]
        _release(f"app{number:06}", agents)
    for job in jobs:
        job.result()


class _Job:
    """A short-lived program with a token of its own. Each request opens a new connection."""

    def __init__(self, name: str, agent: AgentProcess, other: AgentProcess) -> None:
        self._name = name
        self._other = other
        self._operator = agent.client
        policy = {"Name": name, "Rules": _RULES.replace("NAME", name)}
        self._policy = agent.client.put("/v1/acl/policy", json_body=policy).json()
        token = {"Policies": [{"Name": name}]}
        self._token = agent.client.put("/v1/acl/token", json_body=token).json()
        self._writer = Client(Settings(agent.http_address, self._token["SecretID"]))
        self._reader = Client(Settings(other.http_address, self._token["SecretID"]))

    def run(self) -> None:
        self._use_keys()
        self._use_lock()
        self._use_node()
        self._use_service()
        self._fill_caches()
        self._writer.put(f"/v1/event/fire/{self._name}", body=b"done")
        self._operator.delete(f"/v1/acl/token/{self._token['AccessorID']}")
        self._operator.delete(f"/v1/acl/policy/{self._policy['ID']}")

    def _use_keys(self) -> None:
        key = f"soak/{self._name}/value"
        path = f"/v1/kv/{key}"
        value = random.Random(key).randbytes(4096)
        index = self._reader.get(path, accept=(404,)).index
        with ThreadPoolExecutor(1) as thread:
            blocking = {"index": index, "wait": "30s"}
            watch = thread.submit(self._reader.get, path, blocking, accept=(200, 404))
            self._writer.kv_put(key, value)
            assert watch.result().index > index
        assert self._reader.kv_get(key) == value
        self._writer.delete(path)
        # A watch of a key that never exists must leave nothing behind.
        self._reader.get(f"{path}-absent", {"index": 1 << 40, "wait": "1ms"}, accept=(404,))

    def _use_lock(self) -> None:
        folder = f"/v1/kv/soak/{self._name}/"
        session = self._writer.put("/v1/session/create", json_body={"TTL": "24h"}).json()["ID"]
        assert self._writer.put(f"{folder}lock", {"acquire": session}).json()
        self._writer.put(f"/v1/session/renew/{session}")
        self._reader.get(folder, {"recurse": True})
        self._writer.put(f"/v1/session/destroy/{session}")
        self._writer.delete(folder, {"recurse": True})

    def _use_node(self) -> None:
        name = f"{self._name}-external"
        node = {
            "Node": name,
            "Address": "192.0.2.1",
            "Service": {"Service": name, "Tags": [name]},
            "Check": {"Name": name, "ServiceID": name, "Status": "passing"},
        }
        self._writer.put("/v1/catalog/register", json_body=node)
        for _ in range(2):  # a response is cached at its second use
            assert self._reader.get(f"/v1/health/service/{name}").json()
        self._look_up(f"{name}.node", over_tcp=True)
        self._writer.put("/v1/catalog/deregister", json_body={"Node": name})

    def _use_service(self) -> None:
        name = self._name
        service = {"Name": name, "Check": {"TTL": "30s"}}
        self._writer.put("/v1/agent/service/register", json_body=service)
        self._writer.put(f"/v1/agent/check/pass/service:{name}")
        self._reader.get(f"/v1/health/service/{name}", {"cached": True})
        self._reader.get("/v1/catalog/services")
        self._look_up(f"{name}.service")
        self._writer.put(f"/v1/agent/service/deregister/{name}")

    def _fill_caches(self) -> None:
        """Ask for absent services. No write and no deleted token makes these answers outdated."""
        for at in range(3):
            name = f"{self._name}-absent-{at}"
            for _ in range(2):
                self._other.client.get(f"/v1/health/service/{name}")
                self._look_up(f"{name}.service")

    def _look_up(self, name: str, *, over_tcp: bool = False) -> None:
        question = dns.message.make_query(f"{name}.consul.", "A")
        ask = dns.query.tcp if over_tcp else dns.query.udp
        ask(question, self._other.address, timeout=30, port=self._other.ports["dns"])


def _release(application: str, agents: Sequence[AgentProcess]) -> None:
    """Release a repository in which this application replaces that of the previous round."""
    files = {f"{application}/default.yaml": f"name: {application}\nfiller: {'x' * _CONFIG_BYTES}"}
    release = {"Repository": "soak", "Files": files, "Prune": True}
    agents[0].client.put("/v1/release/apply", json_body=release)
    for agent in agents:
        agent.client.get(f"/v1/appconfig/{application}", {"consistent": True})
