"""A Consul fleet moves to the registry under load: first its servers, then each client.

`make campaign NAME=from-consul` has the timing of production, and checks the pause.
"""

import subprocess
from base64 import b64encode
from pathlib import Path

import pytest

from registry.testing.process import AgentProcess
from support.access.authorities import OTHER_KEY
from support.agents.commands import command
from support.from_consul.consul import MASTER_TOKEN, the_consul
from support.from_consul.consul_fleet import NODE_META, Fleet
from support.from_consul.ways import InPlace
from support.loads.fleet_load import FleetLoad, HeldLock, eventually
from support.runs.campaign import assert_in_time

pytestmark = [pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(600), pytest.mark.essential]

PAUSE_S_MAX = 15


def test_a_fleet_moves(tmp_path: Path) -> None:
    with Fleet(tmp_path) as fleet, fleet.under_load() as (load, lock):
        fleet.clients[0].client.put("/v1/kv/moved", body=b"on Consul")
        move_servers(fleet, load)
        move_client(fleet, load, 0)
        ours, consul, _ = fleet.clients
        assert_one_writer_wins_with_the_index_of_a_read(consul, "/v1/kv/moved")
        assert_events_reach_all(ours, fleet)
        assert_events_reach_all(consul, fleet)
        assert_keys_reach_all(ours, fleet)
        move_client(fleet, load, 1)
        move_client(fleet, load, 2)
        assert_nothing_is_lost(fleet, load, lock)


def test_the_servers_move_although_each_step_is_killed(tmp_path: Path) -> None:
    with Fleet(tmp_path) as fleet, fleet.under_load() as (load, lock):
        move_servers(fleet, load, kills=True)
        assert_nothing_is_lost(fleet, load, lock)


@pytest.mark.campaign
def test_exec_and_coordinates_include_both_kinds_of_clients(tmp_path: Path) -> None:
    with Fleet(tmp_path) as fleet, fleet.under_load() as (load, _):
        move_servers(fleet, load)
        move_client(fleet, load, 0)
        ours, consul, _other = fleet.clients
        words = ["exec", f"-token={MASTER_TOKEN}", "-node=client", "echo", "hello"]
        line = [*the_consul().command, words[0], f"-http-addr={consul.http_address}", *words[1:]]
        for output in ours.run(*words), subprocess.check_output(line, text=True):
            assert all(f"{each.name}: hello" in output for each in fleet.clients), output

        def coordinates() -> dict[str, object]:
            found = consul.client.get("/v1/coordinate/nodes").json()
            return {each["Node"]: each["Coord"] for each in found}

        before = coordinates()
        names = [each.name for each in fleet.clients]
        eventually(
            lambda: all(coordinates().get(name) not in (None, before.get(name)) for name in names),
            "a new coordinate of each client",
        )


def raft_of(server: AgentProcess) -> dict[str, str]:
    return dict(server.client.get("/v1/agent/self").json()["Stats"]["raft"])


def move_servers(fleet: Fleet, load: FleetLoad, *, kills: bool = False) -> None:
    load.phase = "servers"
    follower = next(each for each in fleet.old.servers if raft_of(each)["state"] != "Leader")
    before = raft_of(follower)["last_snapshot_index"]
    assert "blockers 0" in command(follower, "from-consul", "check", f"-token={MASTER_TOKEN}")
    assert raft_of(follower)["last_snapshot_index"] != before, "it must not ask the leader"
    InPlace(fleet, kills=kills).over()
    load.wait_until_served()


def move_client(fleet: Fleet, load: FleetLoad, number: int) -> None:
    load.phase = "clients"
    fleet.replace_client(number)
    load.wait_until_served()


def assert_nothing_is_lost(fleet: Fleet, load: FleetLoad, lock: HeldLock) -> None:
    print(load.summary())
    assert load.failures() + lock.failures() == []
    lock.release()
    for client in fleet.clients:
        node = client.client.get(f"/v1/catalog/node/{client.name}").json()["Node"]
        assert NODE_META.items() <= node["Meta"].items()
        assert node["TaggedAddresses"]["lan"] == client.address
    assert_in_time(load.longest_pause_s(), PAUSE_S_MAX, "the longest pause of writes")


def assert_one_writer_wins_with_the_index_of_a_read(agent: AgentProcess, path: str) -> None:
    query = {"cas": agent.client.get(path).index}
    wins = [agent.client.put(path, query, body=value).json() for value in (b"1", b"2")]
    assert wins == [True, False]


def assert_events_reach_all(sender: AgentProcess, fleet: Fleet) -> None:
    fired = sender.client.put("/v1/event/fire/deploy", body=b"v2").json()["ID"]

    def has_event(agent: AgentProcess) -> bool:
        return any(each["ID"] == fired for each in agent.client.get("/v1/event/list").json())

    eventually(lambda: all(map(has_event, fleet.clients)), f"the event of {sender.name}")


def assert_keys_reach_all(sender: AgentProcess, fleet: Fleet) -> None:
    """An answer that misses the deadline of a key query is an error, so each is repeated."""
    client = sender.client
    path = "/v1/operator/keyring"
    key = b64encode(OTHER_KEY).decode()

    def holders() -> int:
        (lan,) = (pool for pool in client.get(path).json() if not pool["WAN"])
        return int(lan["Keys"].get(key, 0))

    eventually(lambda: client.request("POST", path, json_body={"Key": key}), "a new key")
    eventually(lambda: holders() == len(fleet.clients) + len(fleet.ours), "its holders")
