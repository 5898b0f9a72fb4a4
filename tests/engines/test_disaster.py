"""All servers are lost with their disks, and blank ones continue from the engine.

The agents use access control, secrets, TLS and a gossip key.
"""

import asyncio
import shutil
import time
import uuid
from base64 import b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest

from registry.client import AgentUnreachable, ApiError, Client, Settings
from registry.testing.agent_cluster import AgentCluster, rpc_address
from registry.testing.process import AgentProcess, wait_until
from support.access.authorities import ENCRYPT, VERIFY, FileAuthority
from support.access.secrets import with_secrets
from support.loads.kv_load import KvLoad
from support.log_engines.chosen_engine import skip_without
from support.log_engines.engines import RunningEngine, running_engine
from support.runs.campaign import IS_LONG, assert_in_time, size
from support.timing.waiting import until

KEYS = size(500, 100_000)
SERVING_S_MAX = 30.0
PATIENCE_S = 120.0
KEYS_PER_TRANSACTION = 50

MANAGEMENT = str(uuid.uuid4())
SECRET = "a secret value"

#: What requests without a token may do: those of the load, and the waits of `AgentCluster`.
ANONYMOUS_RULES = 'key_prefix "load/" { policy = "write" } node_prefix "" { policy = "read" }'

#: The short form must store snapshots and trim too.
SHORT_LOG = {
    "raft_snapshot_threshold": 32,
    "raft_trailing_logs": 8,
    "raft_snapshot_interval": "500ms",
}

pytestmark = [pytest.mark.timeout(300 + KEYS // 200), pytest.mark.essential]


def admin(agent: AgentProcess, token: str = MANAGEMENT) -> Client:
    return Client(Settings(address=agent.http_address, token=token))


def wait_for(agent: AgentProcess, path: str, expected: Any, pick: Any = lambda body: body) -> None:
    """Wait until `pick` finds the expected value in the agent's answer."""
    seen: list[object] = [None]

    def is_there() -> bool:
        agent.check_running()
        with suppress(AgentUnreachable, ApiError):
            seen[0] = pick(admin(agent).get(path, timeout=5).json())
        return bool(seen[0] == expected)

    def missed() -> str:
        return f"{expected} at {path} of {agent.name}, not {seen[0]}\n{agent.log_tail()}"

    wait_until(is_there, missed, seconds=PATIENCE_S)


def wait_for_voters(cluster: AgentCluster) -> None:
    wait_for(
        cluster.servers[0],
        "/v1/operator/raft/configuration",
        {rpc_address(each): True for each in cluster.servers},
        lambda body: {each["Address"]: each["Voter"] for each in body["Servers"]},
    )


class RecoveryKit:
    """What an operator keeps outside the data directories: settings, keys and certificates."""

    def __init__(self, root: Path, stack: ExitStack) -> None:
        self._root = root
        self._stack = stack
        self._authority = FileAuthority(root / "tls")
        self._key_file = root / "secrets.keys"
        self._key_file.touch(0o600)
        self._key_file.write_bytes(b64encode(b"s" * 32))

    def cluster(self, name: str, engine: RunningEngine, servers: int, clients: int) -> AgentCluster:
        """Return agents that have not started yet."""
        config = {
            **ENCRYPT,
            **({} if IS_LONG else SHORT_LOG),
            "acl": {"enabled": True, "default_policy": "deny", "tokens": {"agent": MANAGEMENT}},
            "autopilot": {"server_stabilization_time": "1s"},
        }
        cluster = AgentCluster(
            self._root / name,
            servers=servers,
            clients=clients,
            config=config,
            server_arguments=engine.founding_arguments,
        )
        self._stack.callback(cluster.kill)
        for server in cluster.servers:
            keys = {
                **self._authority.issue(),
                **VERIFY,
                "auto_encrypt": {"allow_tls": True},
                "secrets": {"key_file": str(self._key_file)},
            }
            server.write_config("20-security.json", keys)
        for client in cluster.clients:
            keys = {"ca_file": str(self._authority.file), "auto_encrypt": {"tls": True}}
            client.write_config("20-security.json", keys | VERIFY | {"verify_incoming": False})
        return cluster


@pytest.fixture
def site(tmp_path: Path) -> Iterator[RecoveryKit]:
    with ExitStack() as stack:
        yield RecoveryKit(tmp_path, stack)


def found(cluster: AgentCluster) -> None:
    """Start a new cluster. Its successors get the management token only from the engine."""
    for server in cluster.servers:
        server.write_config("30-new.json", {"acl": {"tokens": {"initial_management": MANAGEMENT}}})
    cluster.start(wait=False)
    for agent in cluster.agents:
        wait_for(agent, "/v1/acl/token/self", MANAGEMENT, lambda body: body["SecretID"])
    client = admin(cluster.servers[0])
    client.put("/v1/acl/policy", json_body={"Name": "anonymous", "Rules": ANONYMOUS_RULES})
    anonymous = "/v1/acl/token/00000000-0000-0000-0000-000000000002"
    client.put(anonymous, json_body={"Policies": [{"Name": "anonymous"}]})
    wait_for(cluster.servers[0], "/v1/health/state/passing", len(cluster.agents), len)
    wait_for_voters(cluster)


class Contents:
    """Fills a cluster with keys, a secret, a token, and a lock on each of its nodes."""

    def __init__(self, cluster: AgentCluster) -> None:
        client = admin(cluster.servers[0])
        for body in with_secrets("app", password=SECRET):
            client.put("/v1/release/apply", json_body=body)
        rules = 'key_prefix "config/" { policy = "read" secrets = "read" }'
        client.put("/v1/acl/policy", json_body={"Name": "app", "Rules": rules})
        token = client.put("/v1/acl/token", json_body={"Policies": [{"Name": "app"}]}).json()
        self._token = token["SecretID"]
        self.sessions = {each.name: self._lock(each) for each in cluster.agents}

        def write(first: int) -> None:
            numbers = range(first, min(first + KEYS_PER_TRANSACTION, KEYS))
            values = {f"keys/{n:06}": b64encode(b"%0100d" % n).decode() for n in numbers}
            sets = [{"KV": {"Verb": "set", "Key": k, "Value": v}} for k, v in values.items()]
            client.put("/v1/txn", json_body=sets)

        with ThreadPoolExecutor(4) as threads:
            list(threads.map(write, range(0, KEYS, KEYS_PER_TRANSACTION)))
        self._keys = client.kv_list("keys/")
        assert len(self._keys) == KEYS

    def _lock(self, agent: AgentProcess) -> str:
        session: str = admin(agent).put("/v1/session/create").json()["ID"]
        assert admin(agent).put(f"/v1/kv/locks/{agent.name}", {"acquire": session}).json()
        return session

    def assert_served_by(self, agent: AgentProcess, nodes: list[str]) -> None:
        """The sessions and locks of these nodes must be there too."""
        client = admin(agent)
        is_equal = client.kv_list("keys/") == self._keys
        assert is_equal  # pytest would take minutes to show the difference
        assert admin(agent, self._token).get("/v1/appconfig/app").json() == {"password": SECRET}
        with pytest.raises(ApiError, match="403"):
            agent.client.get("/v1/appconfig/app")
        for node in nodes:
            session = self.sessions[node]
            assert client.get(f"/v1/session/info/{session}").json(), node
            assert client.get(f"/v1/kv/locks/{node}").json()[0]["Session"] == session
        assert client.kv_put("after", b"1")


def start_blank(cluster: AgentCluster, what: str) -> float:
    """Start servers, and return the seconds until each answers a consistent read of a key."""
    began_s = time.monotonic()
    cluster.start(wait=False)
    for server in cluster.servers:
        wait_for(server, f"/v1/kv/keys/{KEYS - 1:06}?consistent", 1, len)
    took_s = time.monotonic() - began_s
    print(f"\n{what}: {len(cluster.servers)} blank servers serve {KEYS} keys after {took_s:.1f} s")
    return took_s


async def kill_under_load(cluster: AgentCluster) -> dict[str, int]:
    """Return the last acknowledged value of each key."""
    load = KvLoad([each.http_address for each in cluster.agents], writers=8, limit_s=PATIENCE_S)
    async with load.running():
        await until(
            lambda: all(each.acknowledged >= size(10, 500) for each in load.writers),
            "writes through every agent",
            seconds=PATIENCE_S,
        )
        for server in cluster.servers:
            assert server.process is not None
            server.process.kill()  # all at once, without waiting
    for server in cluster.servers:
        server.kill()
        shutil.rmtree(server.data_dir)
    return {each.key: each.acknowledged for each in load.writers}


def gossip_address(agent: AgentProcess) -> str:
    return f"{agent.address}:{agent.ports['serf_lan']}"


@pytest.mark.parametrize(
    ("name", "names"),
    [
        ("etcd", "other"),
        pytest.param("etcd", "same", marks=pytest.mark.campaign),
        pytest.param("postgres", "same", marks=pytest.mark.campaign),
        pytest.param("postgres", "other", marks=pytest.mark.campaign),
    ],
)
def test_new_servers_on_other_addresses_have_everything(
    site: RecoveryKit, name: str, names: str
) -> None:
    skip_without(name)
    with running_engine(name) as engine:
        old = site.cluster("old", engine, 3, 1)
        new = site.cluster("new", engine, 3, 0)
        if names == "other":
            for server in new.servers:
                server.name = f"new-{server.name}"
                server.move(server.address, server.ports)
        (agent,) = old.clients
        # This stands for a DNS name that will lead to the new servers.
        agent.write_config("40-join.json", {"retry_join": list(map(gossip_address, new.servers))})
        agent.write_config("50-web.json", {"service": {"name": "web"}})
        found(old)
        contents = Contents(old)
        session = admin(agent).put("/v1/session/create", json_body={"TTL": "20s"}).json()["ID"]
        wait_for(agent, "/v1/health/service/web?passing", 1, len)
        acknowledged = asyncio.run(kill_under_load(old))

        took_s = start_blank(new, f"{name}, {names} names")
        server = new.servers[0]
        serving_s = time.monotonic()
        # Sessions end with their node, so those of servers that never return do not last.
        lasting = [*contents.sessions] if names == "same" else [agent.name]
        contents.assert_served_by(server, lasting)
        for key, value in acknowledged.items():
            assert int(admin(server).kv_get(key) or 0) >= value

        if not IS_LONG:  # by itself, the client agent searches only every 30 s
            admin(server).put(f"/v1/agent/join/{gossip_address(agent)}")
        wait_for(agent, "/v1/kv/after?consistent", 1, len)
        print(f"the client agent follows {time.monotonic() - serving_s:.1f} s later")
        assert admin(agent).put(f"/v1/session/renew/{session}").json()
        wait_for_voters(new)
        for each in new.servers:
            path = f"/v1/catalog/node/{each.name}"
            wait_for(server, path, each.address, lambda body: body and body["Node"]["Address"])
        contents.assert_served_by(agent, lasting)
        assert len(admin(agent).get("/v1/health/service/web?passing").json()) == 1
        for each in (agent, *new.servers):
            assert "Traceback" not in each.log_path.read_text(), each.log_path
        assert_in_time(took_s, SERVING_S_MAX, "the start of blank servers")


@pytest.mark.campaign
def test_a_dump_in_a_new_database_is_a_working_registry(site: RecoveryKit) -> None:
    skip_without("postgres")
    with running_engine("postgres") as engine, running_engine("postgres") as restored:
        old = site.cluster("old", engine, 1, 0)
        found(old)
        contents = Contents(old)
        dump = engine.server.dump()
        old.kill()
        engine.server.stop()
        restored.server.sql(dump)
        new = site.cluster("new", restored, 1, 0)
        took_s = start_blank(new, "pg_dump")
        contents.assert_served_by(new.servers[0], list(contents.sessions))
        assert_in_time(took_s, SERVING_S_MAX, "the start of blank servers")
