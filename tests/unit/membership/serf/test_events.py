"""User events: how repeats are recognized."""

from registry.membership.serf.clocks import MESSAGES_PER_SLOT_MAX, SeenMessages
from registry.membership.serf.messages import BufferedEvent

DEPLOY = BufferedEvent("deploy", b"42")


def test_an_event_is_new_once() -> None:
    buffer = SeenMessages(512)
    assert buffer.add(3, DEPLOY)
    assert not buffer.add(3, DEPLOY)
    assert buffer.clock.time == 4


def test_events_of_one_time_differ_by_name_or_payload() -> None:
    buffer = SeenMessages(512)
    others = [BufferedEvent("deploy", b"43"), BufferedEvent("restart", b"42")]
    assert all(buffer.add(3, event) for event in [DEPLOY, *others])
    assert buffer.slots() == [(3, (DEPLOY, *others))]


def test_an_event_a_whole_ring_behind_the_clock_is_dropped() -> None:
    buffer = SeenMessages(8)
    assert buffer.add(20, DEPLOY)  # the clock is at 21 now
    assert buffer.add(13, DEPLOY)
    assert not buffer.add(12, DEPLOY)


def test_a_new_ring_accepts_any_time() -> None:
    buffer = SeenMessages(8)
    buffer.add(7, DEPLOY)
    assert buffer.add(1, DEPLOY)


def test_a_later_time_replaces_the_slot() -> None:
    buffer = SeenMessages(8)
    buffer.add(1, DEPLOY)
    assert buffer.add(9, DEPLOY)
    assert [l_time for l_time, _ in buffer.slots()] == [9]


def test_events_before_the_least_time_are_dropped() -> None:
    buffer = SeenMessages(512)
    buffer.ignore_before(5)
    assert not buffer.add(4, DEPLOY)
    assert buffer.add(5, DEPLOY)


def test_a_flood_with_one_lamport_time_is_limited() -> None:
    buffer = SeenMessages(512)
    sent = [BufferedEvent("flood", bytes([n // 256, n % 256])) for n in range(2000)]
    assert sum(buffer.add(1, event) for event in sent) == MESSAGES_PER_SLOT_MAX
