"""The transmit queue: order, number of transmissions, and replacement of old news."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from registry.membership.addresses import Address
from registry.membership.interfaces import Recipient
from registry.membership.swim.broadcast import TransmitQueue, transmit_limit


def queue(*messages: tuple[str, bytes], mult: int = 1) -> TransmitQueue:
    made = TransmitQueue(mult, bytes_max=100)
    for name, data in messages:
        made.add(name, data)
    return made


@pytest.mark.parametrize(
    ("mult", "node_count", "limit"),
    [
        pytest.param(4, 1, 4, id="alone"),
        pytest.param(4, 9, 4, id="9"),
        pytest.param(4, 10, 8, id="10"),
        pytest.param(4, 99, 8, id="99"),
        pytest.param(4, 999, 12, id="999"),
        pytest.param(2, 4, 2, id="local"),
    ],
)
def test_the_transmit_limit_grows_with_the_pool(mult: int, node_count: int, limit: int) -> None:
    assert transmit_limit(mult, node_count) == limit


def test_a_broadcast_is_finished_after_its_last_transmission() -> None:
    waiting = TransmitQueue(2, bytes_max=100)
    broadcast = waiting.add("bob", b"news")
    assert waiting.take(50, 2, 4) == [b"news"]
    was_finished = broadcast.is_finished
    assert waiting.take(50, 2, 4) == [b"news"]
    assert (was_finished, broadcast.is_finished) == (False, True)
    assert waiting.take(50, 2, 4) == []
    assert len(waiting) == 0


def test_the_broadcast_with_the_fewest_transmissions_goes_first() -> None:
    waiting = queue(("a", b"first"), mult=4)
    waiting.take(10, 2, 4)
    waiting.add("b", b"new")
    assert waiting.take(8, 2, 4) == [b"new"]


def test_equal_broadcasts_go_longest_first_then_newest() -> None:
    waiting = queue(("a", b"aaaaaa"), ("b", b"bb"), ("c", b"cccc"), ("d", b"dddd"))
    assert waiting.take(9, 2, 4) == [b"aaaaaa"]
    assert waiting.take(12, 2, 4) == [b"dddd", b"cccc"]


def test_a_broadcast_that_does_not_fit_stays_queued() -> None:
    waiting = queue(("a", b"aaaaaa"), ("b", b"bb"))
    assert waiting.take(7, 2, 4) == [b"bb"]
    assert waiting.take(1, 2, 4) == []
    assert waiting.take(-5, 2, 4) == []
    assert waiting.take(8, 2, 4) == [b"aaaaaa"]


def test_a_packet_contains_a_broadcast_only_once() -> None:
    assert queue(("a", b"aa"), mult=4).take(1000, 2, 4) == [b"aa"]


BOB = ("10.0.0.2", 1)
CAROL = ("10.0.0.3", 1)
DAVE = ("10.0.0.4", 1)


def to(address: Address, *hearers: Address) -> Recipient:
    return Recipient(address, frozenset(hearers))


def test_in_a_small_pool_all_nodes_get_a_message_before_any_gets_it_twice() -> None:
    waiting = queue(("a", b"news"), mult=2)
    everybody = (BOB, CAROL, DAVE)
    assert waiting.take(50, 2, 4, to(BOB, *everybody)) == [b"news"]
    assert waiting.take(50, 2, 4, to(BOB, *everybody)) == []
    assert waiting.take(50, 2, 4, to(CAROL, *everybody)) == [b"news"]
    assert len(waiting) == 1  # twice is the limit, but Dave has not heard it
    assert waiting.take(50, 2, 4, to(DAVE, *everybody)) == [b"news"]
    assert len(waiting) == 0


def test_in_a_small_pool_a_broadcast_still_uses_all_its_transmissions() -> None:
    """After all nodes have got it, it is repeated, because a packet may have been lost."""
    waiting = queue(("a", b"news"), mult=4)
    for _ in range(4):
        assert waiting.take(50, 2, 2, to(BOB, BOB)) == [b"news"]
    assert len(waiting) == 0


def test_a_node_that_has_a_broadcast_gets_other_news_instead() -> None:
    waiting = queue(("a", b"aaaaaa"), mult=4)
    waiting.take(8, 2, 3, to(BOB, BOB, CAROL))
    waiting.add("b", b"bbbb")
    waiting.take(6, 2, 3, to(CAROL, BOB, CAROL))
    assert waiting.take(8, 2, 3, to(BOB, BOB, CAROL)) == [b"bbbb"]
    assert waiting.take(8, 2, 3, to(CAROL, BOB, CAROL)) == [b"aaaaaa"]


def test_a_broadcast_does_not_wait_for_a_removed_node() -> None:
    waiting = queue(("a", b"news"), mult=2)
    waiting.take(50, 2, 3, to(BOB, BOB, CAROL))
    assert waiting.take(50, 2, 3, to(BOB, BOB)) == [b"news"]
    assert len(waiting) == 0


def test_newer_news_about_a_node_replaces_the_older() -> None:
    waiting = TransmitQueue(4, bytes_max=100)
    old = waiting.add("bob", b"old")
    waiting.add("bob", b"newer")
    assert old.is_finished
    assert waiting.take(100, 2, 4) == [b"newer"]


def test_a_broadcast_too_long_for_any_packet_is_not_queued() -> None:
    waiting = TransmitQueue(4, bytes_max=10)
    assert waiting.add("bob", bytes(11)).is_finished
    assert len(waiting) == 0
    # The queued older news is outdated, so it is dropped nevertheless.
    waiting.add("bob", bytes(10))
    waiting.add("bob", bytes(11))
    assert len(waiting) == 0


@given(
    st.lists(st.tuples(st.integers(0, 9), st.integers(1, 30)), max_size=40),
    st.lists(st.integers(0, 60), max_size=40),
)
def test_the_queue_behaves_like_a_simple_implementation(
    news: list[tuple[int, int]], limits: list[int]
) -> None:
    """The simple one follows the rule of gossip.md, and looks at all messages each time."""
    waiting = TransmitQueue(2, bytes_max=30)
    simple: dict[str, tuple[int, bytes, int]] = {}  # transmits, data, number
    for number, (node, length) in enumerate(news):
        data = bytes([number]) * length
        waiting.add(str(node), data)
        simple[str(node)] = (0, data, number)
    for limit in limits:
        expected = []
        room = limit
        for name, (transmits, data, number) in sorted(
            simple.items(), key=lambda item: (item[1][0], -len(item[1][1]), -item[1][2])
        ):
            if len(data) + 2 <= room:
                room -= len(data) + 2
                expected.append(data)
                simple[name] = (transmits + 1, data, number)
        simple = {name: entry for name, entry in simple.items() if entry[0] < 2}
        assert waiting.take(limit, 2, 4) == expected
        assert len(waiting) == len(simple)
