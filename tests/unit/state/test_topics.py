"""Publishing a topic wakes exactly the waiters for it."""

import asyncio
from collections.abc import Callable
from contextlib import ExitStack

import pytest

from registry.state.topics import (
    ALL,
    Topic,
    TopicHub,
    TopicIndex,
    kv_prefix_topic,
    kv_topic,
    kv_tree_topic,
    table_topic,
)


@pytest.mark.parametrize(
    ("waited", "published", "wakes"),
    [
        pytest.param(kv_topic(b"a/b"), kv_topic(b"a/b"), True, id="the key"),
        pytest.param(kv_topic(b"a/b"), kv_topic(b"a/c"), False, id="another key"),
        pytest.param(kv_topic(b"a"), kv_topic(b"a/b"), False, id="a key below"),
        pytest.param(kv_prefix_topic(b"a/"), kv_topic(b"a/b"), True, id="prefix"),
        pytest.param(kv_prefix_topic(b"a/b"), kv_topic(b"a/b"), True, id="whole key as prefix"),
        pytest.param(kv_prefix_topic(b"a/b"), kv_topic(b"a/"), False, id="longer than the key"),
        pytest.param(kv_prefix_topic(b""), kv_topic(b"a"), True, id="everything"),
        pytest.param(kv_prefix_topic(b"\xc3"), kv_topic(b"\xc3\xa9"), True, id="half a character"),
        pytest.param(kv_prefix_topic(b"a"), table_topic("a"), False, id="another kind"),
        pytest.param(kv_topic(b"a/b"), kv_tree_topic(b"a/"), True, id="a key of a tree"),
        pytest.param(kv_topic(b"a"), kv_tree_topic(b"a/"), False, id="a key above a tree"),
        pytest.param(kv_prefix_topic(b"a/b"), kv_tree_topic(b"a/"), True, id="a part of a tree"),
        pytest.param(kv_prefix_topic(b"a"), kv_tree_topic(b"a/"), True, id="a tree in a tree"),
        pytest.param(kv_prefix_topic(b"b"), kv_tree_topic(b"a/"), False, id="another tree"),
        pytest.param(table_topic("a/b"), kv_tree_topic(b"a/"), False, id="a tree and a table"),
        pytest.param(("sinks",), kv_tree_topic(b"a/"), False, id="a tree and a single name"),
        pytest.param(table_topic("nodes"), table_topic("nodes"), True, id="table"),
        pytest.param(table_topic("nodes"), ALL, True, id="restore"),
        pytest.param(kv_prefix_topic(b"zz"), ALL, True, id="restore wakes prefixes"),
    ],
)
def test_a_published_topic_wakes_matching_waiters(
    waited: Topic, published: Topic, wakes: bool
) -> None:
    hub = TopicHub()
    with hub.waiting([waited]) as waiter:
        hub.publish(frozenset({published}))
        assert waiter.event.is_set() is wakes


def test_one_of_several_topics_is_enough() -> None:
    hub = TopicHub()
    with hub.waiting([kv_topic(b"a"), table_topic("nodes")]) as waiter:
        hub.publish(frozenset({table_topic("nodes")}))
        assert waiter.event.is_set()


def test_listeners_get_the_published_set_before_waiters_run() -> None:
    hub = TopicHub()
    published: list[frozenset[Topic]] = []
    hub.listen(published.append)
    hub.publish(frozenset({table_topic("nodes")}))
    assert published == [frozenset({table_topic("nodes")})]


def test_the_hub_is_empty_after_all_waits_have_ended() -> None:
    hub = TopicHub()
    with ExitStack() as stack:
        for number in range(3):
            stack.enter_context(hub.waiting([kv_prefix_topic(b"a" * number), kv_topic(b"k")]))
        assert len(hub) == 4
    assert len(hub) == 0
    hub.publish(frozenset({kv_topic(b"aaa")}))


async def test_a_topic_may_be_named_twice() -> None:
    """Two parts of a read may depend on the same topic."""
    hub = TopicHub()
    with hub.waiting([kv_prefix_topic(b"a"), kv_prefix_topic(b"a")]) as waiter:
        hub.publish(frozenset({kv_topic(b"aa")}))
        assert waiter.event.is_set()
    assert len(hub) == 0
    hub.publish(frozenset({kv_topic(b"aa")}))


async def test_5000_waiters_wake_in_one_pass() -> None:
    """Each waiter runs once after one publication. There is no polling."""
    hub = TopicHub()
    woken = 0

    async def wait(number: int) -> None:
        nonlocal woken
        topic = kv_topic(b"hot") if number % 2 else kv_prefix_topic(b"h")
        with hub.waiting([topic]) as waiter:
            await waiter.event.wait()
            woken += 1

    async with asyncio.TaskGroup() as group:
        for number in range(5_000):
            group.create_task(wait(number))
        await asyncio.sleep(0)  # one iteration of the event loop, so that all tasks wait
        assert len(hub) == 2
        hub.publish(frozenset({kv_topic(b"cold")}))
        await asyncio.sleep(0)
        assert woken == 0
        hub.publish(frozenset({kv_topic(b"hot")}))
        await asyncio.sleep(0)
        assert woken == 5_000


@pytest.mark.parametrize("waited", [kv_topic, kv_prefix_topic])
@pytest.mark.parametrize("published", [kv_topic, kv_tree_topic])
def test_the_order_of_waking_is_independent_of_hashes(
    waited: Callable[[bytes], Topic], published: Callable[[bytes], Topic]
) -> None:
    keys = [b"%02d" % number for number in range(30)]
    woken: list[bytes] = []
    index = TopicIndex[bytes](woken.append)
    for key in keys:
        index.add(key, (waited(key),))
    index.publish(frozenset(map(published, keys)))
    assert woken == keys
