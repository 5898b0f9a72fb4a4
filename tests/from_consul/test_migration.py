"""A Consul fleet moves to the registry under load: first its servers, then each client.

`make campaign NAME=from-consul` has the timing of production and the defaults of `consul lock`,
moves one fleet for each step at which `from-consul run` can be killed, and checks the pause.
"""

from __future__ import annotations

import subprocess
from base64 import b64encode
from pathlib import Path

import pytest

from registry.testing.agent_cluster import rpc_address
from registry.testing.process import START_LIMIT_S, AgentProcess, wait_until
from support.access.authorities import OTHER_KEY
from support.from_consul.consul import MASTER_TOKEN, joining, the_consul
from support.from_consul.consul_fleet import NODE_META, Fleet
from support.from_consul.ways import OVER_STEPS
from support.loads.fleet_load import FleetLoad, HeldLock, eventually
from support.runs.campaign import assert_in_time

pytestmark = [pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(600)]

PAUSE_S_MAX = 15


def test_a_fleet_moves(tmp_path: Path) -> None:
    with Fleet(tmp_path) as fleet, fleet.under_load() as (load, lock):
        move_servers(fleet, load)
        move_client(fleet, load, 0)
        ours, consul, _ = fleet.clients
        assert_events_reach_all(ours, fleet)
        assert_events_reach_all(consul, fleet)
        assert_keys_reach_all(ours, fleet)
        move_client(fleet, load, 1)
        move_client(fleet, load, 2)
        assert_nothing_is_lost(fleet, load, lock)


def test_the_servers_move_although_each_step_is_killed(tmp_path: Path) -> None:
    with Fleet(tmp_path) as fleet, fleet.under_load() as (load, lock):
        move_servers(fleet, load, *OVER_STEPS)
        assert_nothing_is_lost(fleet, load, lock)
        assert_a_returning_server_is_reported(fleet)


@pytest.mark.campaign
@pytest.mark.parametrize("step", OVER_STEPS)
def test_a_fleet_moves_although_one_step_is_killed(tmp_path: Path, step: str) -> None:
    with Fleet(tmp_path) as fleet, fleet.under_load() as (load, lock):
        move_servers(fleet, load, step)
        for number in range(len(fleet.clients)):
            move_client(fleet, load, number)
        assert_nothing_is_lost(fleet, load, lock)


@pytest.mark.campaign
def test_exec_and_coordinates_include_both_kinds_of_clients(tmp_path: Path) -> None:
    with Fleet(tmp_path) as fleet, fleet.under_load() as (load, _):
        move_servers(fleet, load)
        move_client(fleet, load, 0)
        ours, consul, _other = fleet.clients
        words = ["exec", f"-token={MASTER_TOKEN}", "-node=client", "echo", "hello"]
        command = [*the_consul().command, words[0], f"-http-addr={consul.http_address}", *words[1:]]
        for output in ours.run(*words), subprocess.check_output(command, text=True):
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


def move_servers(fleet: Fleet, load: FleetLoad, *kills: str) -> None:
    """Kill one run at each of these steps, and let the last run finish."""
    load.phase = "servers"
    for step in kills:
        with fleet.switching() as run:
            assert run.stdout is not None
            lines = []
            for line in run.stdout:
                lines.append(line)
                # The last run may have been through this step before its kill arrived.
                if any(later in line for later in OVER_STEPS[OVER_STEPS.index(step) :]):
                    break
            else:
                assert run.wait() == 0, "".join(lines)
    with fleet.switching() as run:
        output, _ = run.communicate()
    print(output)
    assert run.returncode == 0, output
    assert kills or all(step in output for step in OVER_STEPS)
    wait_until(lambda: not any(each.is_running for each in fleet.old.servers), "Consul's end")
    load.wait_until_served()

    client, servers = fleet.new.servers[0].client, fleet.new.servers

    def nodes(path: str) -> list[str]:
        return [each["Node"] for each in client.get(path).json()]

    names = sorted(each.name for each in (*servers, *fleet.clients))
    eventually(lambda: nodes("/v1/catalog/nodes") == names, "the new servers replace the old nodes")
    names = [each.name for each in servers]
    eventually(lambda: nodes("/v1/catalog/service/consul") == names, "the service of the servers")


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


def assert_events_reach_all(sender: AgentProcess, fleet: Fleet) -> None:
    fired = sender.client.put("/v1/event/fire/deploy", body=b"v2").json()["ID"]

    def has_event(agent: AgentProcess) -> bool:
        return any(each["ID"] == fired for each in agent.client.get("/v1/event/list").json())

    eventually(lambda: all(map(has_event, fleet.clients)), f"the event of {sender.name}")


def assert_keys_reach_all(sender: AgentProcess, fleet: Fleet) -> None:
    """An answer that misses the deadline of a key query is an error, so each is repeated."""
    client, path, key = sender.client, "/v1/operator/keyring", b64encode(OTHER_KEY).decode()

    def holders() -> int:
        (lan,) = (pool for pool in client.get(path).json() if not pool["WAN"])
        return int(lan["Keys"].get(key, 0))

    eventually(lambda: client.request("POST", path, json_body={"Key": key}), "a new key")
    eventually(lambda: holders() == len(fleet.clients) + len(fleet.new.servers), "its holders")


def assert_a_returning_server_is_reported(fleet: Fleet) -> None:
    """Our agents refuse it, but Consul's clients let it in."""
    old, new = fleet.old.servers[0], fleet.new.servers[0]
    old.write_config("20-return.json", joining(*fleet.clients))
    old.start(wait=False)
    remedy = f"registry force-leave {old.name}"
    wait_until(lambda: remedy in new.log_path.read_text(), new.log_tail, seconds=START_LIMIT_S)
    peers = eventually(lambda: new.client.get("/v1/status/peers").json(), "the peers")
    assert sorted(peers) == sorted(map(rpc_address, fleet.new.servers))
