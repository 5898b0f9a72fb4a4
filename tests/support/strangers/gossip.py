"""Attacks on the LAN gossip port, over UDP and TCP."""

import json
import socket
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from registry.membership.addresses import pack_ip
from registry.membership.agent_tags import AgentTags
from registry.membership.serf import messages as serf_messages
from registry.membership.serf.messages import LeaveIntent, QueryMessage, State, UserEventMessage
from registry.membership.swim import packets, wire
from registry.membership.swim.wire import NodeState, SwimNode
from registry.state.level import FEATURE_LEVEL
from registry.testing.process import AgentProcess
from support.gossip.compression import compress
from support.strangers import HOLD_S, HOME, Stranger, Target, dial, push

INCARNATIONS = (0, 1, 2, 1000, 2**31, 2**32 - 2, 2**32 - 1)

#: Packets sent without a pause; with more, the network would only drop them.
BURST = 200


def send(agents: Iterable[AgentProcess], datagrams: Iterable[bytes]) -> None:
    """Send each datagram to each agent."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind((HOME, 0))
        for number, data in enumerate(datagrams):
            for agent in agents:
                with suppress(OSError):  # too long for a packet
                    sock.sendto(data, (agent.address, agent.ports["serf_lan"]))
            if number % BURST == BURST - 1:
                time.sleep(0.01)


def say(agent: AgentProcess, message: bytes) -> None:
    """Send one message over a stream, and ignore the answer."""
    with suppress(OSError), dial(agent, "serf_lan") as connection:
        push(connection, message)


def tags(node_id: str, *, port: int = 1, is_server: bool = True, datacenter: str = "dc1") -> bytes:
    agent_tags = AgentTags(
        node_id=node_id,
        datacenter=datacenter,
        build="1.8.4",
        is_server=is_server,
        rpc_port=port,
        feature_level=FEATURE_LEVEL,
    )
    return serf_messages.encode_tags(agent_tags.to_tags())


# Recordings of real agents


def recorded(directory: Path) -> tuple[list[bytes], list[bytes]]:
    """Return the recorded packets and streams in `directory`."""
    found = [json.loads(path.read_text()) for path in sorted(directory.glob("*.json"))]
    by_kind = [
        [bytes.fromhex(each["hex"]) for each in found if each.get("transport") == kind]
        for kind in ("udp", "tcp")
    ]
    return by_kind[0], by_kind[1]


def replays(directory: Path) -> Stranger:
    def replays_recordings(target: Target) -> None:
        datagrams, streams = recorded(directory)
        send(target.cluster.agents, datagrams)
        for stream in streams:
            say(target.any_server(), stream)

    return replays_recordings


def mutates(directory: Path) -> Stranger:
    def changes_recordings(target: Target) -> None:
        datagrams, streams = recorded(directory)
        send(target.cluster.agents, (_mutated(target, each) for each in datagrams * 5))
        for stream in streams:
            say(target.any_server(), _mutated(target, stream))

    return changes_recordings


def _mutated(target: Target, data: bytes) -> bytes:
    """Return the data with flipped bits, possibly truncated or with a part repeated."""
    rng = target.rng
    changed = bytearray(data)
    for _ in range(rng.randrange(1, 4)):
        if changed:
            changed[rng.randrange(len(changed))] ^= 1 << rng.randrange(8)
    at = rng.randrange(len(changed) + 1)
    return bytes(rng.choice([changed, changed[:at], changed[at:], changed + changed[at:]]))


# False claims about the servers


def accuses_servers(target: Target) -> None:
    """Claim that every server has failed, with many incarnation numbers."""
    names = [server.name for server in target.servers]
    claims: list[bytes] = []
    for name in names:
        for incarnation in INCARNATIONS:
            for accuser in (*names, "stranger"):
                claims.append(wire.encode(wire.Suspect(incarnation, name, accuser)))
                claims.append(wire.encode(wire.Dead(incarnation, name, accuser)))
    send(target.cluster.agents, claims)


def names_servers_elsewhere(target: Target) -> None:
    """Claim that each server is dead, and then that it is alive at the attacker's address."""
    claims: list[bytes] = []
    for server in target.servers:
        meta = tags(target.ids[server.name])
        for incarnation in INCARNATIONS:
            alive = wire.Alive(
                incarnation, server.name, (HOME, 1), meta, SwimNode("", (HOME, 1)).versions
            )
            claims += [wire.encode(wire.Dead(incarnation, server.name, server.name))]
            claims += [wire.encode(alive)]
    send(target.cluster.agents, claims)


def changes_tags_of_servers(target: Target) -> None:
    """Claim that each server is alive at its address, but with missing or false tags."""
    claims: list[bytes] = []
    for server in target.servers:
        address = (server.address, server.ports["serf_lan"])
        for meta in (b"", tags("evil", port=9), tags("", is_server=False), b"\xff" * 512):
            for incarnation in INCARNATIONS:
                alive = wire.Alive(
                    incarnation, server.name, address, meta, SwimNode("", address).versions
                )
                claims.append(wire.encode(alive))
    send(target.cluster.agents, claims)


def makes_servers_leave(target: Target) -> None:
    """Send leave intents for each server at many Lamport times, and claim its death."""
    claims: list[bytes] = []
    for server in target.servers:
        for l_time in (1, 1000, 2**32, 2**63, 2**64 - 2, 2**64 - 1):
            for prune in (False, True):
                intent = serf_messages.encode(LeaveIntent(l_time, server.name, prune))
                claims.append(wire.encode_user(intent))
                claims.append(wire.encode(wire.Dead(3, server.name, server.name)))
    send(target.cluster.agents, claims)


# Overload


def floods_events(target: Target) -> None:
    """Send thousands of user events and queries, which members forward to each other."""

    def events() -> Iterator[bytes]:
        for number in range(800):
            event = UserEventMessage(number, f"flood-{number}", b"x" * 200)
            yield wire.encode_user(serf_messages.encode(event))
            query = QueryMessage(
                number, number, pack_ip(HOME), 9, "stranger", timeout_ns=1 << 40, name=f"q{number}"
            )
            yield wire.encode_user(serf_messages.encode(query))

    send(target.servers[:1], events())


def joins_with_thousands(target: Target) -> None:
    """Send a push/pull with thousands of clients and servers that do not exist."""
    first = target.rng.randrange(10_000) * 2000
    nodes = [
        SwimNode(
            f"fake{number}",
            (f"127.250.{number % 250}.{1 + number % 249}", 8301),
            tags(f"{number:08d}-0000-4000-8000-000000000000", is_server=bool(number % 2)),
            1,
        )
        for number in range(first, first + 2000)
    ]
    exchange(target.any_server(), nodes)


def joins_with_servers_elsewhere(target: Target) -> None:
    """Send push/pulls with the names and ids of the real servers at other addresses."""
    nodes = [
        SwimNode(name, (HOME, 2 + number), tags(target.ids[server.name], port=2), 2**32 - 1, state)
        for number, server in enumerate(target.servers)
        for name in (server.name, f"copy-of-{server.name}")
        for state in (NodeState.DEAD, NodeState.LEFT, NodeState.ALIVE)
    ]
    for node in nodes:
        exchange(target.any_server(), [node])


def exchange(agent: AgentProcess, nodes: Sequence[SwimNode]) -> None:
    """Send these nodes to an agent in a push/pull, as a joining member does."""
    times = {node.name: 1 << 40 for node in nodes}
    state = serf_messages.encode(State(1 << 40, times, (), 1, (), 1))
    say(agent, wire.encode_push_pull(wire.PushPull(True, nodes, state)))


def sends_bombs(target: Target) -> None:
    """Send small messages that decompress to large ones, and deeply nested messages."""
    bomb = compress(bytes(2 << 20))
    nested = wire.encode(wire.Ping(1, "x"))
    for _ in range(30):
        nested = packets.compound([nested] * 3) if len(nested) < 20_000 else compress(nested)
    header = bytes([wire.MessageType.PUSH_PULL]) + b"\x83\xa4Join\xc3\xa5Nodes\xce\x7f\xff\xff\xff"
    datagrams = [bomb[:65_000], nested[:65_000], compress(bytes(60_000))] * 20
    send(target.servers, datagrams)
    for message in (bomb, nested, header, b"\x0a\xff\xff\xff\xff" + bytes(1000)):
        for server in target.servers:
            say(server, message)


def keeps_streams_open(target: Target) -> None:
    """Open as many streams as the servers accept, and send only the start of a message on each."""
    connections = []
    for server in target.servers:
        for _ in range(100):
            with suppress(OSError):
                connections.append(dial(server, "serf_lan"))
                push(connections[-1], b"\x06\x83", seconds=0.01)
    time.sleep(HOLD_S)
    for each in connections:
        each.close()


def strangers(recordings: Path) -> tuple[Stranger, ...]:
    """Return all gossip attacks; `recordings` is the directory with packets of real agents."""
    return (
        replays(recordings),
        mutates(recordings),
        accuses_servers,
        names_servers_elsewhere,
        changes_tags_of_servers,
        makes_servers_leave,
        floods_events,
        joins_with_thousands,
        joins_with_servers_elsewhere,
        sends_bombs,
        keeps_streams_open,
    )
