"""Thousands of members of a gossip pool, in one thread of this process.

Each has its own address and sockets, and speaks the encrypted protocol: it joins, answers pings and
push/pulls, and refutes. They do not talk to each other, and send their news straight to the real
agents. They have no feature level, like Consul's clients, so no server expects their RPC.
"""

import asyncio
import socket
import threading
import uuid
from collections.abc import Coroutine, Mapping, Sequence
from contextlib import closing, suppress
from typing import Any

import uvloop
from msgspec.structs import replace

from benchmarks.scenes import GOSSIP_KEY
from registry.errors import RemoteProtocolError
from registry.membership.addresses import Address
from registry.membership.agent_tags import PROOF_TAG, AgentTags, proof_tag
from registry.membership.serf import messages
from registry.membership.shell.streams import SHORT_BYTES, read_message
from registry.membership.swim import packets, wire
from registry.membership.swim.crypto import Keyring
from registry.membership.swim.stream_reader import read_stream
from registry.values.coordinates import Coordinate
from support.gossip.compression import compress

PORT = 8301

_KEYRING = Keyring([GOSSIP_KEY])
_ENVELOPE = packets.GossipEnvelope(_KEYRING)
_COORDINATE = messages.encode_coordinate(Coordinate())
_DISCARDED = bytearray(1 << 20)
_STREAM_TIMEOUT_S = 10  # as in real agents


class CrowdMember(asyncio.DatagramProtocol):
    def __init__(self, crowd: Crowd, name: str, ip: str, tags: Mapping[str, str]) -> None:
        self.name = name
        self.ip = ip
        self.id = str(uuid.uuid4())
        self.secret = uuid.uuid4().hex
        own = AgentTags(node_id=self.id, datacenter="dc1", build="1.8.4", acls=1).to_tags()
        meta = messages.encode_tags({**own, **tags, PROOF_TAG: proof_tag(self.secret)})
        self.node = wire.SwimNode(name, (ip, PORT), meta)
        self.is_running = False
        self._crowd = crowd

    async def start(self) -> None:
        loop = asyncio.get_running_loop()
        self._udp, _ = await loop.create_datagram_endpoint(lambda: self, self.node.address)
        listens = int(self.ip[-1]) % 2  # every second member, to save open files
        self._tcp = await asyncio.start_server(self._serve, *self.node.address) if listens else None
        self.node = replace(self.node, incarnation=self.node.incarnation + 1)
        self.is_running = True

    def stop(self) -> None:
        self.is_running = False
        self._udp.close()
        if self._tcp:
            self._tcp.close()

    async def join(self, address: Address) -> None:
        """Raises OSError. A new run has the incarnation 1, so after a death it must refute."""
        first = wire.PushPull(True, [replace(self.node, incarnation=1)])
        await self.exchange(address, as_stream(first, compressed=True))
        self._announce()

    async def exchange(self, address: Address, request: bytes) -> None:
        """Send a push/pull, and check only the length of the reply. Raises OSError."""
        loop = asyncio.get_running_loop()
        with socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as stream:
            stream.bind((self.ip, 0))
            async with asyncio.timeout(_STREAM_TIMEOUT_S):
                await loop.sock_connect(stream, address)
                await loop.sock_sendall(stream, request)
                header = await loop.sock_recv(stream, 5)
                length = 0
                while count := await loop.sock_recv_into(stream, _DISCARDED):
                    length += count
        if length < 500 or length != int.from_bytes(header[1:]):
            raise ConnectionError(f"a reply of {length} bytes")

    def gossip(self, message: wire.Encodable) -> None:
        """Send news to each real agent three times, because gossip repeats it."""
        for address in self._crowd.agents:
            for delay_s in (0, 1, 2):
                asyncio.get_running_loop().call_later(delay_s, self._send, message, address)

    async def ping(self, name: str, address: Address) -> None:
        """Send a probe, and ignore the ack."""
        self._send(wire.Ping(1, name, self.node.address, self.name), address)

    def _announce(self) -> None:
        node = self.node
        self.gossip(wire.Alive(node.incarnation, node.name, node.address, node.meta, node.versions))

    def _send(self, message: wire.Encodable, address: Address) -> None:
        if self.is_running:
            packet = _ENVELOPE.encode_packet([wire.encode(message)], with_crc=True)
            self._udp.sendto(packet, address)

    def datagram_received(self, data: bytes, addr: tuple[Any, ...]) -> None:
        members = self._crowd.members
        for message in map(wire.decode_packet_message, _ENVELOPE.decode_packet(data)):
            match message:
                case wire.Ping():
                    self._send(wire.Ack(message.seq_no, _COORDINATE), addr)
                case wire.IndirectPing(node=name):
                    answers = name in members and members[name].is_running
                    self._send((wire.Ack if answers else wire.Nack)(message.seq_no), addr)
                case wire.Suspect(node=name) | wire.Dead(node=name) if name in members:
                    members[name].refute(message.incarnation)

    def refute(self, incarnation: int) -> None:
        if self.is_running and incarnation >= self.node.incarnation:
            self.node = replace(self.node, incarnation=incarnation + 1)
            self._announce()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, RemoteProtocolError):
            data = await read_message(reader)
            request = read_stream(_ENVELOPE, data) if len(data) <= SHORT_BYTES else None
            if isinstance(request, wire.Ping):
                writer.write(_ENVELOPE.encode_stream(wire.encode(wire.Ack(request.seq_no))))
            else:
                writer.write(as_stream(wire.PushPull(False, [self.node])))


class Crowd:
    """`network` is the first two numbers of the members' addresses."""

    def __init__(self, count: int, network: str, tags: Mapping[str, str]) -> None:
        #: The gossip addresses of the real agents.
        self.agents: list[Address] = []
        ips = {f"host{n}": f"{network}.{100 + n // 250}.{n % 250 + 1}" for n in range(count)}
        self.members = {name: CrowdMember(self, name, ip, tags) for name, ip in ips.items()}
        self._loop = uvloop.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run `work` in the members' thread, and wait for it."""
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def running(self) -> list[CrowdMember]:
        return [each for each in self.members.values() if each.is_running]

    def state(self) -> wire.PushPull:
        nodes = [each.node for each in self.running()]
        times = {node.name: 1 for node in nodes}
        return wire.PushPull(False, nodes, messages.encode(messages.State(2, times, (), 1, (), 1)))

    async def add(self, members: Sequence[CrowdMember]) -> None:
        """Bring members into the pool at once, with one push/pull for each real agent."""
        for member in members:
            await member.start()
        request = as_stream(self.state())
        for address in self.agents:
            await members[0].exchange(address, request)

    def close(self) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        for member in self.running():
            member.stop()
        self._loop.run_until_complete(asyncio.sleep(0))  # closes the sockets
        self._loop.close()


def as_stream(message: wire.PushPull, *, compressed: bool = False) -> bytes:
    data = wire.encode_push_pull(message)
    return packets.encrypt_stream(compress(data) if compressed else data, _KEYRING)
