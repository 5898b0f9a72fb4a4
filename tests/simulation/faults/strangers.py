"""A host outside the cluster sends false and malformed messages."""

import asyncio
import socket
from contextlib import closing, suppress

from registry.errors import RegistryError
from registry.membership.addresses import format_address
from registry.rpc.stream import Hello, Side, Stream, StreamPhase
from registry.server.peers.raft_transport import encode_message
from simulation.cluster.cluster import Cluster
from simulation.world.sockets import Socket
from support.strangers.dns import MALFORMED
from support.strangers.http import SMUGGLED
from support.strangers.server_port import GARBAGE, TERMS, raft_messages

_SERVER = 8300
_GOSSIP = 8301
_HTTP = 8500
_DNS = 8600


async def impostor(cluster: Cluster) -> None:
    """Greet each server in the name of another one, and send forged Raft messages."""
    with Socket(cluster.tester, socket.SOCK_STREAM) as trap:
        trap.bind(("", 0))
        await _greet_servers(cluster, format_address(trap.getsockname()))
        if trap.waiting:
            cluster.fail("stranger", f"{trap.waiting[0][1]} dials an address from a greeting")


async def _greet_servers(cluster: Cluster, own_address: str) -> None:
    choice = cluster.rng.choice
    servers = [each for each in cluster.servers if each.is_running]
    for server in servers:
        other = choice(servers)
        sender = other.driver.server_id
        address = choice((f"{other.ip}:{_SERVER}", own_address))
        stream = Stream(Side.DIALLER, Hello("dc1", other.name, sender, address))
        envelope = {
            "sender": sender,
            "receiver": server.driver.server_id,
            "term": choice((choice(TERMS), server.driver.term, server.driver.term + 1)),
            "cluster_id": server.driver.cluster_id,  # any caller can ask a server for it
        }
        with suppress(OSError, RegistryError):
            async with asyncio.timeout(3):
                reader, writer = await asyncio.open_connection(server.ip, _SERVER)
                with closing(writer):
                    writer.write(stream.data_to_send())
                    cluster.note("false greeting sent", f"to {server.name} as {other.name}")
                    while stream.phase is StreamPhase.OPENING and (data := await reader.read(4096)):
                        stream.receive(data)
                    if stream.phase is not StreamPhase.OPENING:
                        for message in cluster.rng.sample(list(raft_messages(envelope)), 5):
                            stream.notice("raft", encode_message(message))
                        writer.write(stream.data_to_send())
                        cluster.note("forged messages sent", server.name)
                        await reader.read()


async def garbage(cluster: Cluster) -> None:
    agent = cluster.victim()
    rng = cluster.rng
    samples = (*GARBAGE, *MALFORMED, *SMUGGLED)
    for port in (_GOSSIP, _DNS):
        with Socket(cluster.tester, socket.SOCK_DGRAM) as sock:
            sock.bind(("", 0))
            sock.sendto(rng.choice(samples), (agent.ip, port))
    for port in (_SERVER, _GOSSIP, _HTTP, _DNS):
        with suppress(OSError):
            async with asyncio.timeout(1):
                reader, writer = await asyncio.open_connection(agent.ip, port)
                with closing(writer):
                    writer.write(rng.choice(samples))
                    cluster.note("garbage sent", f"{agent.name} port {port}")
                    await reader.read()
