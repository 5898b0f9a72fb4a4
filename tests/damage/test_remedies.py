"""Real agents refuse a damaged file, and work again after the steps that their message gives."""

import random
import re
from functools import partial
from pathlib import Path
from tempfile import mkdtemp

import pytest

from damage.content import DEFAULT_TOKEN, KEYS, ROOT, ROTATED_KEY, Operator
from damage.files import (
    DAMAGES,
    RESET_BY_DELETING,
    ROUNDS,
    damage,
    image_of,
    kind_of,
    validate_message,
)
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.runs.seeds import seed_from

pytestmark = pytest.mark.slow

OF_STORE = ("store/CURRENT", "store/*.log", "store/*.sst", "store/MANIFEST-*")
OF_AGENT = ("serf/local.keyring", "registrations", "acl-tokens.json")
CONFIG = KEYS | {"autopilot": {"server_stabilization_time": "1s"}}


def operator_of(agent: AgentProcess) -> Operator:
    return Operator(agent.http_address, agent.data_dir)


def refusal(agent: AgentProcess) -> str:
    """Start the agent. Returns its last line if it ends, or "" if it runs."""
    agent.log_path.unlink()
    process = agent.start(wait=False).process
    assert process is not None
    wait_until(lambda: not agent.is_running or "running!" in agent.log_tail(10**6), agent.log_tail)
    log = agent.log_path.read_text()
    assert not re.search("Traceback|panic", log), log
    if agent.is_running:
        return ""
    assert (process.returncode, len(re.findall("is corrupt|is missing", log))) == (1, 1), log
    return log.splitlines()[-1]


def follow(message: str, agent: AgentProcess, backup: Path | None) -> None:
    """Do what the message says, and nothing else. Only a single server has a `backup`."""
    if found := re.search(r"Move the directory (\S+) out of the data directory", message):
        Path(found[1]).rename(mkdtemp(dir=agent.root))
    if found := re.search(r"or delete (.+?), ", message):
        for name in found[1].split(" and "):
            Path(name).unlink()
    if found := re.search(r"(\S+) was deleted.* stop the agent, delete the file again", message):
        agent.stop()
        Path(found[1]).unlink()
    if "set `encrypt` to the gossip key that the cluster uses now" in message:
        agent.write_config("20-key.json", {"encrypt": ROTATED_KEY})
    operator = operator_of(agent if agent.is_running else agent.start())
    operator.wait()
    if backup and "only server, start it and run `registry snapshot restore`" in message:
        agent.run("snapshot", "restore", f"-token={ROOT}", str(backup))
    if re.search("`registry acl set-agent-token`|only the tokens of its configuration", message):
        agent.run("acl", "set-agent-token", f"-token={ROOT}", "default", DEFAULT_TOKEN)
    if re.search("register its services and checks again|must be registered again", message):
        operator.register()


def is_back(agent: AgentProcess, node_id: str, cluster: AgentCluster) -> bool:
    """Whether the catalog has the agent with its service, and all servers vote."""
    api = operator_of(agent).api
    node = api.get(f"/v1/catalog/node/{agent.name}?stale").json()
    peers = api.get("/v1/operator/raft/configuration?stale").json()["Servers"]
    ids = {(each.data_dir / "node-id").read_text() for each in cluster.servers}
    is_listed = bool(node) and node["Node"]["ID"] == node_id and "web" in node["Services"]
    return is_listed and {peer["ID"] for peer in peers if peer["Voter"]} == ids


@pytest.mark.parametrize(
    ("servers", "clients", "kinds"),
    [
        pytest.param(1, 0, OF_STORE + OF_AGENT, id="single server"),
        pytest.param(3, 0, (*OF_STORE, *OF_AGENT, "store/SYNCED"), id="member of three"),
        pytest.param(1, 1, ("node-id", *OF_AGENT), id="client"),
    ][: None if ROUNDS else 2],
)
def test_the_remedy_works(
    tmp_path: Path, servers: int, clients: int, kinds: tuple[str, ...]
) -> None:
    seed = seed_from("REGISTRY_DAMAGE_SEED")
    print(f"REGISTRY_DAMAGE_SEED={seed}")
    rng = random.Random(seed)
    with AgentCluster(tmp_path, servers=servers, clients=clients, config=CONFIG) as cluster:
        agent = cluster.agents[-1]
        operator = operator_of(agent)
        wan = operator_of(cluster.servers[0]).api
        operator.wait()
        wait_until(lambda: len(wan.get("/v1/agent/members?wan=1").json()) == servers, "a WAN pool")
        operator.fill_cluster()
        operator.fill_agent()
        backup = tmp_path / "backup.snap" if servers == 1 else None
        resets = [(kind, "delete") for kind in kinds if kind_of(kind) in RESET_BY_DELETING]
        cases = [(kind, rng.choice(DAMAGES)) for kind in kinds]
        # The resets come first, while `encrypt` still has the key that the cluster has removed.
        for number, (kind, how) in enumerate(resets + cases if ROUNDS else cases[:1]):
            operator.write_keys(str(number))
            expected = operator.everything()
            if backup:
                backup.write_bytes(operator.api.get("/v1/snapshot").body)
            # A clean stop moves the content of the log into a table.
            (agent.kill if kinds.index(kind) % 2 else agent.stop)()
            assert all(map(kind_of, image_of(agent.data_dir)))
            path = max(agent.data_dir.glob(kind))
            at = damage(path, how, rng)
            is_emptied = path.exists() and not path.stat().st_size
            message = refusal(agent)
            if (kind, how) in resets:
                (message,) = re.findall(f"{path} was deleted.*", agent.log_path.read_text())
            elif message:
                validate_message(message, path)
            elif clients and is_emptied:  # a client agent starts, and warns
                (message,) = re.findall(f"{path} has lost its.*", agent.log_path.read_text())
            print(f"{how} {kind} at {at}: {message or 'starts'}")
            assert message or kind != kinds[0], "any damage to the first kind is reported"
            if message:
                follow(message, agent, backup)
            operator.wait()
            node_id = (agent.data_dir / "node-id").read_text()
            wait_until(partial(is_back, agent, node_id, cluster), agent.log_tail, seconds=90)
            if re.search("Move the directory|gets a new id", message):
                expected["id"] = node_id
            assert operator.everything() == expected
            assert operator.api.get("/v1/kv/?recurse&stale").json() == expected["kv/?recurse"]
