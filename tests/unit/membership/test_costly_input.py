"""Hostile gossip costs little time and memory, and a member stores none of its long values."""

from __future__ import annotations

import tracemalloc
from collections.abc import Callable
from unittest.mock import Mock

import pytest

from registry.errors import LocalProtocolError, RemoteProtocolError
from registry.membership.pool_core import PoolCore
from registry.membership.serf import messages
from registry.membership.serf.messages import BufferedEvent, EventSlot, JoinIntent, State
from registry.membership.serf.values import Deliver, QueryEvent
from registry.membership.settings import PoolSettings
from registry.membership.shell.live_core import LiveCore
from registry.membership.swim import packets, wire
from registry.membership.swim.stream_reading import StreamBuffer

ADDRESS = "10.0.0.1", 8301

#: Nested lists that each announce 60,000 items, followed by invalid bytes.
NESTED_LISTS = b"\xdc\xea\x60" * 1000 + b"\xc1" * 61_000
EMPTY_LISTS = b"\xdd" + (1 << 20).to_bytes(4, "big") + b"\x90" * (1 << 20)


@pytest.fixture
def core() -> PoolCore:
    live = LiveCore(PoolSettings(name="a", tags={}, bind=ADDRESS, compile_pattern=Mock()))
    live.begin(ADDRESS, None, None)
    return live.running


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
        pytest.param(messages.decode, b"\x02" + EMPTY_LISTS, id="state"),
        pytest.param(messages.decode, b"\x02" + NESTED_LISTS, id="nested-state"),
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
    packet = packets.compress(packets.compound([packets.compound([b""] * 127)] * 127))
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
    core.serf.merge_remote_state(messages.encode(State(1, {}, (), 6, (slot,), 1)), join=False)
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
