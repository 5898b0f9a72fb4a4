"""No sequence of messages breaks SWIM's invariants, and a stale entry in any of its tables does."""

import random
from collections.abc import Callable

import pytest

from registry.membership.swim.config import SwimConfig
from registry.membership.swim.core import SwimCore
from registry.membership.swim.wire import (
    Ack,
    Alive,
    Dead,
    IndirectPing,
    NodeState,
    Suspect,
    Versions,
    encode,
)
from support.gossip.invariants import assert_swim
from support.gossip.swim import RecordingDelegate

NAMES = ["me", *"abcdefghijklm"]
ADDRESSES = [(f"10.0.0.{number}", 8301) for number in range(1, 4)]
RELAY = IndirectPing(1, ADDRESSES[1], "a", True, ADDRESSES[2], "b")


@pytest.fixture
def core() -> SwimCore:
    """A node that suspects `a`, probes it, and relays a ping to it."""
    core = SwimCore(SwimConfig(), "me", ADDRESSES[0], rng=random.Random(1))
    core.start(RecordingDelegate(), 0)
    core.receive_packet(encode(Alive(1, "a", ADDRESSES[1], b"", Versions())), ADDRESSES[1], 0)
    while not core._prober.is_probing:
        core.advance(core.next_deadline_ms())
    for message in (Suspect(1, "a", "b"), RELAY):
        core.receive_packet(encode(message), ADDRESSES[1], core._context.now_ms)
    assert_swim(core)
    return core


@pytest.mark.parametrize("seed", range(3))
def test_the_invariants_hold_after_any_message(core: SwimCore, seed: int) -> None:
    pick = random.Random(seed).choice
    now_ms = core._context.now_ms
    for step in range(400):
        name = pick(NAMES)
        number = pick([0, 1, 2, step, 2**31, 2**32 - 1])
        alive = Alive(number, name, pick(ADDRESSES), pick([b"", b"tag"]), Versions())
        accusation = pick([Suspect, Dead])(number, name, pick([name, "me", "b"]))
        message = pick([alive, alive, accusation, Ack(number), RELAY])
        core.receive_packet(encode(message), pick(ADDRESSES), now_ms)
        core.advance(now_ms := now_ms + pick([0, 100, 400]))
        if step % 20 == 0:
            core.forget(name)
        if step == 350:
            core.leave()
        assert_swim(core)


FAULTS: dict[str, Callable[[SwimCore], object]] = {
    "the ring": lambda it: it._context.nodes._ring.append((0, "gone")),
    "probed once": lambda it: it._context.nodes._order.pop(),
    "only at its address": lambda it: setattr(it._context.myself, "address", ADDRESSES[2]),
    "each change": lambda it: setattr(it._context.myself, "incarnation", 9),
    "is encoded": lambda it: it._context.nodes.listing.encoded.update(gone=b""),
    "outdated": lambda it: it._context.nodes.listing.decoded.update({b"": it.nodes[0]}),
    "are counted": lambda it: it._context.nodes.listing.spoken.popitem(),
    "the suspects": lambda it: it._context.nodes.listing.suspects.update(gone=None),
    "alive until": lambda it: it._context.myself.change(NodeState.DEAD, 0),
    "have a suspicion": lambda it: setattr(it._context.nodes.get("a"), "suspicion", None),
    "a suspicion ends": lambda it: it._precedence._timers.clear(),
    "at its rank": lambda it: it._context.queue._by_name.clear(),
    "sorted by rank": lambda it: it._context.queue._ranks.append((0, 0, 0)),
    "a running probe": lambda it: it._prober._running.clear(),
    "each relay ends": lambda it: it._relays._deadlines.clear(),
}


@pytest.mark.parametrize("rule", FAULTS)
def test_a_stale_entry_breaks_an_invariant(core: SwimCore, rule: str) -> None:
    FAULTS[rule](core)
    with pytest.raises(AssertionError, match=rule):
        assert_swim(core)
