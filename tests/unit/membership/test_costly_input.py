"""Hostile gossip costs little time and memory, and a member stores none of its long values."""

import asyncio
import tracemalloc
from collections.abc import Callable
from contextlib import closing

import pytest

from registry.errors import LocalProtocolError, RemoteProtocolError
from registry.membership.fields import pack
from registry.membership.pool_core import PoolCore
from registry.membership.serf import messages
from registry.membership.serf.messages import BufferedEvent, EventSlot, JoinIntent, State
from registry.membership.serf.values import Deliver, QueryEvent
from registry.membership.settings import PoolSettings
from registry.membership.shell.live_core import LiveCore
from registry.membership.shell.pool import GossipPool
from registry.membership.swim import packets, wire
from registry.membership.swim.stream_reader import StreamBuffer
from support.gossip.compression import compress
from support.gossip.gossip_streams import receive_stream_request, result_of
from support.timing.work import calls_per_iteration

ADDRESS = "10.0.0.1", 8301

#: Nested lists that each announce 60,000 items, followed by invalid bytes.
NESTED_LISTS = b"\xdc\xea\x60" * 1000 + b"\xc1" * 61_000
EMPTY_LISTS = b"\xdd" + (1 << 20).to_bytes(4, "big") + b"\x90" * (1 << 20)


@pytest.fixture
def core() -> PoolCore:
    live = LiveCore(PoolSettings(name="a", tags={}, bind=ADDRESS))
    live.begin(ADDRESS, None, None)
    return live.running


def read_state(data: bytes) -> object:
    return list(messages.decode_state(data))


def read_stream(data: bytes) -> object:
    return wire.decode_stream_message(StreamBuffer().feed(data) or b"")


@pytest.mark.parametrize(
    ("decode", "data"),
    [
        pytest.param(wire.decode_packet_message, b"\x00" + NESTED_LISTS, id="packet"),
        pytest.param(read_stream, b"\x00" + EMPTY_LISTS, id="ping"),
        pytest.param(read_stream, b"\x06" + EMPTY_LISTS, id="header"),
        pytest.param(read_stream, b"\x06\x81\xa5Nodes\x01" + EMPTY_LISTS, id="node"),
        pytest.param(packets.GossipEnvelope().decode_stream, b"\x09" + EMPTY_LISTS, id="compress"),
        pytest.param(read_state, b"\x02" + EMPTY_LISTS, id="state"),
        pytest.param(read_state, b"\x02" + NESTED_LISTS, id="nested-state"),
    ],
)
def test_lists_do_not_fill_the_memory(decode: Callable[[bytes], object], data: bytes) -> None:
    tracemalloc.start()
    try:
        with pytest.raises(RemoteProtocolError):
            decode(data)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 30 << 20


def test_a_small_packet_cannot_hold_thousands_of_messages() -> None:
    packet = compress(packets.compound([packets.compound([b""] * 127)] * 127))
    with pytest.raises(RemoteProtocolError, match="expands to too many bytes"):
        list(packets.GossipEnvelope().decode_packet(packet))


def test_a_node_with_a_huge_name_is_refused() -> None:
    node = wire.SwimNode("n" * 20_000, ADDRESS)
    with pytest.raises(RemoteProtocolError):
        read_stream(wire.encode_push_pull(wire.PushPull(True, [node])))


@pytest.mark.parametrize(("padding_bytes", "queued"), [(0, 1), (20_000, 0)])
def test_a_huge_message_is_not_gossiped_on(core: PoolCore, padding_bytes: int, queued: int) -> None:
    core.serf.message_received(messages.encode(JoinIntent(5, "b")) + bytes(padding_bytes))
    assert core.serf.statistics()["intent_queue"] == queued


def test_an_event_that_no_member_could_fire_is_not_stored(core: PoolCore) -> None:
    usual = BufferedEvent("e", bytes(400))
    slot = EventSlot(5, (BufferedEvent("e", bytes(600)), usual))
    list(core.serf.merge_remote_state(messages.encode(State(1, {}, (), 6, (slot,), 1)), join=False))
    state = messages.decode(core.serf.local_state(join=False))
    assert isinstance(state, State)
    assert state.events == (EventSlot(5, (usual,)),)


def test_a_flood_of_queries_displaces_the_oldest(core: PoolCore) -> None:
    for number in range(1, 5000):
        query = messages.QueryMessage(number, number, bytes(4), 1, "b", timeout_ns=10**15)
        core.serf.message_received(messages.encode(query))
    events = [each.event for each in core.take_output() if isinstance(each, Deliver)]
    oldest, *_, newest = (each for each in events if isinstance(each, QueryEvent))
    core.serf.queries.respond(newest, b"")
    with pytest.raises(LocalProtocolError):
        core.serf.queries.respond(oldest, b"")


@pytest.mark.parametrize("padding", [0, 100_000], ids=["short", "long"])
@pytest.mark.parametrize(("key", "is_merged"), [("text", True), (1, False), (1.5, False)])
def test_map_keys_must_be_text(core: PoolCore, key: object, is_merged: bool, padding: int) -> None:
    state = b"\x02" + pack({"LTime": 50, "Padding": [0] * padding, "Unknown": {key: 0}})
    receive_stream_request(core, wire.encode_push_pull(wire.PushPull(False, [], state)), 0)
    assert (core.serf.intents.clock.time == 50) is is_merged


def push_pull(**state: object) -> bytes:
    return wire.encode_push_pull(wire.PushPull(False, [], b"\x02" + pack(state)))


EVENTS = [{"Events": [None] * 1000}] * 20

#: Each makes the messages that are sent at once, on a connection each.
COSTLY_STREAMS: dict[str, Callable[[], list[bytes]]] = {
    "compressed-nodes": lambda: [
        compress(b"\x06" + pack([5000, 0, False]) + pack(["b", bytes(4)]) * 5000)
    ],
    "compressed-events": lambda: [compress(push_pull(Events=EVENTS))],
    "joins": lambda: [push_pull(StatusLTimes=dict.fromkeys(map(str, range(20_000)), 1))],
    "leaves": lambda: [push_pull(LeftMembers=["b"] * 20_000)],
    "many-short": lambda: [push_pull(Events=[{"Events": [None] * 500}])] * 40,
}


@pytest.mark.parametrize("name", COSTLY_STREAMS)
async def test_costly_streams_take_turns(name: str) -> None:
    pool = GossipPool(PoolSettings(name="a", tags={}, bind=("127.0.0.1", 0)))
    await pool.start()

    async def send(message: bytes) -> None:
        reader, writer = await asyncio.open_connection(*pool.address)
        with closing(writer):
            writer.write(message)
            await reader.read()

    sent = COSTLY_STREAMS[name]()
    async with asyncio.TaskGroup() as group:
        running = group.create_task(pool.run())
        with calls_per_iteration() as calls:
            await asyncio.gather(*map(send, sent))
        running.cancel()
    assert max(calls) < 75_000


def test_a_long_state_is_merged_completely(core: PoolCore) -> None:
    events = tuple(BufferedEvent(str(number), bytes(100)) for number in range(100))
    slots = tuple(EventSlot(l_time, events) for l_time in range(1, 20))
    list(core.serf.merge_remote_state(messages.encode(State(1, {}, (), 20, slots, 1)), join=False))
    assert result_of(messages.decode_state(core.serf.local_state(join=False))).events == slots
