"""The DNS client of workloads."""

import asyncio
import socket

import dns.message
from dns.rcode import Rcode

from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.world.sockets import Socket

_PORT = 8600


async def look_up(
    cluster: Cluster, service: str, kind: str, agent: Agent | None = None
) -> list[str] | None:
    """Return the records that this or any agent has for a service, or None if it fails."""
    question = dns.message.make_query(f"{service}.service.consul", kind, id=1)
    with Socket(cluster.tester, socket.SOCK_DGRAM) as sock:
        sock.bind(("", 0))
        sock.sendto(question.to_wire(), ((agent or cluster.any_agent()).ip, _PORT))
        try:
            async with asyncio.timeout(10):
                packet, _ = await sock.take()
        except TimeoutError:
            return None
    reply = dns.message.from_wire(packet)
    if reply.rcode() not in (Rcode.NOERROR, Rcode.NXDOMAIN):
        return None
    return [str(record) for rows in reply.answer for record in rows]
