"""A stranger forges gossip. That may change the catalog, but not the voters (security.md)."""

import asyncio
import socket
from collections.abc import Iterable

from registry.membership.serf import messages
from registry.membership.swim.wire import Alive, Dead, Suspect, Versions, encode, encode_user
from registry.raft.membership import AddLearner, ChangeAddress, ConfigChange, Remove, Seal
from registry.server.cluster.peer_verifier import is_responding
from simulation.checks.base import Check
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.world.sockets import Socket
from support.strangers.gossip import INCARNATIONS, tags

_SERVER = 8300
_GOSSIP = 8301
_FORGED_ID = "00000000-0000-4000-8000-000000000000"


async def _send(cluster: Cluster, agent: Agent, packets: Iterable[bytes]) -> None:
    with Socket(cluster.tester, socket.SOCK_DGRAM) as sock:
        sock.bind(("", 0))
        for packet in packets:
            sock.sendto(packet, (agent.ip, _GOSSIP))
            await asyncio.sleep(0.001)  # keeps their order


async def false_accusation(cluster: Cluster) -> None:
    """Tell a server that another one has failed. The accused server must refute that."""
    hearer = cluster.victim()
    accused = cluster.rng.choice(cluster.servers)
    if hearer not in cluster.servers or not (hearer.is_running and accused.is_running):
        return
    was_alive = hearer.sees_alive(accused.driver.server_id)
    kind = cluster.rng.choice((Suspect, Dead))
    incarnation = int(cluster.scheduler.now_s) + 1
    await _send(cluster, hearer, [encode(kind(incarnation, accused.name, "stranger"))])
    if was_alive and not hearer.sees_alive(accused.driver.server_id):
        cluster.note("false accusation believed", f"by {hearer.name} about {accused.name}")


def _lie(cluster: Cluster, server: Agent) -> list[bytes]:
    choice = cluster.rng.choice
    name = server.name
    server_id = server.driver.server_id
    number = choice(INCARNATIONS[2:])
    here = (cluster.tester.host.ip, _GOSSIP)
    left = encode(Dead(number, name, name))
    intent = messages.LeaveIntent(choice((1000, 2**63)), name, choice((False, True)))

    def alive(name: str, address: tuple[str, int], node_id: str) -> bytes:
        return encode(Alive(number, name, address, tags(node_id, port=_SERVER), Versions()))

    lies = {
        "leave": [encode_user(messages.encode(intent)), left],
        "move": [left, alive(name, here, server_id)],
        "id": [alive(name, (server.ip, _GOSSIP), _FORGED_ID)],
        "copy": [alive("copy", here, server_id)],
        "server": [alive("forged", choice((here, (server.ip, _GOSSIP))), _FORGED_ID)],
    }
    cluster.note(f"forged {(kind := choice(list(lies)))}", name)
    return lies[kind]


class _SameServers(Check):
    """Judges only one term, because a delayed message of an earlier fault may cause an election."""

    def __init__(self, cluster: Cluster, term: int) -> None:
        super().__init__(cluster)
        self._term = term
        self._ids = {each.driver.server_id for each in cluster.servers}

    def decided(self, leader: Agent, change: ConfigChange | Seal) -> None:
        if isinstance(change, AddLearner | ChangeAddress):
            stranger = f"{self.cluster.tester.host.ip}:{_SERVER}"
            is_wrong = change.id == _FORGED_ID or change.address == stranger
        else:
            is_wrong = isinstance(change, Remove) and change.id in self._ids
        if is_wrong and leader.driver.term == self._term:
            self.cluster.fail("forged gossip", f"{leader.name} proposes {change}")


async def forged_gossip(cluster: Cluster) -> None:
    """A drill, because gossip need not recover from these lies."""
    if not (leader := cluster.leader()):
        return
    # The leader believes gossip about a server that it does not reach.
    found = {(each.id, each.address) for each in leader.server.members.servers()}
    if not all(map(is_responding, leader.driver.followers().values())) or not all(
        (each.driver.server_id, each.ip) in found for each in cluster.servers
    ):
        return
    cluster.checks.append(_SameServers(cluster, leader.driver.term))
    for server in cluster.rng.choices(cluster.servers, k=6):
        await _send(cluster, cluster.victim(), _lie(cluster, server))
        await asyncio.sleep(cluster.rng.uniform(0, 3))  # autopilot acts every 10 s
    cluster.note("forged gossip withstood")
