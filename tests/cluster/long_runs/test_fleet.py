"""A fleet of real client agents goes through ordinary procedures and common faults.

Each client has two services, a script check, a TCP check and a watch of a key. No running instance
may vanish, and every handler must get the last value. The logs are judged too: a procedure logs no
warning, and a fault only warnings that describe it. The campaign `fleet` has 100 clients.
"""

import time
from statistics import mean

import pytest

from registry.testing.process import wait_until
from support.agents.fleet import NEW_KEY, OLD_KEY, PATIENCE_S, Fleet
from support.agents.warnings import AT_A_START, OF_LOST_SERVERS, ending_connections, only_warnings
from support.platforms.linux import needs_loopback_addresses
from support.runs.campaign import size
from support.soak.usage import cpu_s_of, memory_mib_of

CLIENTS = size(6, 100)
QUIET_S = min(size(5, 60), 60)
#: Each agent writes two more coordinates within 60 s, which no answer tells from the first one.
#: These writes belong to the start. A small fleet stays within the limit in spite of them.
END_OF_START_S = 61 if CLIENTS > 6 else 0
OUTAGE_S = min(size(3, 20), 20)
ENTRIES_PER_S_MAX = 1

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(size(300, 1800)),
    pytest.mark.cluster(kind=Fleet, clients=CLIENTS),
    needs_loopback_addresses,
]


def test_the_start(cluster: Fleet) -> None:
    with only_warnings(cluster.logs, *AT_A_START, from_start=True):
        cluster.spread("started")


def test_a_quiet_fleet_commits_little(cluster: Fleet) -> None:
    leader = cluster.leader()
    roles = {"leader": [leader], "follower": cluster.followers(), "client": cluster.clients}
    wait_until(cluster.has_all_coordinates, "each node's first coordinate", seconds=PATIENCE_S)
    time.sleep(END_OF_START_S)
    with only_warnings(cluster.logs):
        first_index = cluster.commit_index()
        before_s = {agent: cpu_s_of(agent) for agent in cluster.agents}
        time.sleep(QUIET_S)  # the time that is measured
        used_s = {agent: cpu_s_of(agent) - before_s[agent] for agent in cluster.agents}
        entries = cluster.commit_index() - first_index
    print(f"\n{CLIENTS} quiet clients: {entries} Raft entries in {QUIET_S} s")
    for role, agents in roles.items():
        cpu_ms = 1000 * mean(used_s[each] for each in agents) / QUIET_S
        memory_mib = mean(map(memory_mib_of, agents))
        print(f"{role}: {cpu_ms:.1f} ms of CPU time a second, {memory_mib:.0f} MiB")
    assert entries <= ENTRIES_PER_S_MAX * QUIET_S


def test_all_files_are_edited(cluster: Fleet) -> None:
    with only_warnings(cluster.logs), cluster.keeping():
        for client in cluster.clients:
            cluster.define_services(client, tag="edited")
        cluster.wait_for_instances(cluster.clients, tag="edited")
        cluster.spread("edited")


def test_the_leader_is_killed(cluster: Fleet) -> None:
    with only_warnings(cluster.logs, *AT_A_START, *OF_LOST_SERVERS), cluster.keeping():
        cluster.leader().kill()
        cluster.spread("without the leader")
        cluster.start()
        cluster.spread("with the former leader")


def test_all_servers_are_away(cluster: Fleet) -> None:
    with only_warnings(cluster.logs, *AT_A_START, *OF_LOST_SERVERS), cluster.keeping():
        for server in cluster.servers:
            server.kill()
        time.sleep(OUTAGE_S)  # the length of the fault
        cluster.start()
        cluster.spread("after the outage")


def test_the_gossip_key_is_rotated(cluster: Fleet) -> None:
    with only_warnings(cluster.logs), cluster.keeping():
        with ending_connections({(each.address, each.ports["server"]) for each in cluster.servers}):
            for step in (f"-install={NEW_KEY}", f"-use={NEW_KEY}", f"-remove={OLD_KEY}"):
                cluster.clients[0].run("keyring", step)
        for agent in cluster.agents:
            agent.write_config("20-key.json", {"encrypt": NEW_KEY})
            agent.client.put("/v1/agent/reload")  # one at a time, because they share two cores
        cluster.spread("with the new key")


def test_a_tenth_dies_and_returns(cluster: Fleet) -> None:
    count = max(1, CLIENTS // 10)
    living, dying = cluster.clients[:-count], cluster.clients[-count:]
    with only_warnings(cluster.logs), cluster.keeping(but=dying):
        for client in dying:
            client.kill()
        cluster.wait_for_instances(living)
        cluster.spread("without a tenth")
        cluster.start()
        cluster.wait_for_handlers("without a tenth")
