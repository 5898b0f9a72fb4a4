"""User events of one agent."""

import asyncio
import uuid

import pytest

from registry.agent.gossip.events import (
    EVENTS_KEPT,
    PREFIX,
    AgentEvent,
    GossipEvents,
    LocalEvents,
    concerns,
    encode_event,
    validate_event,
)
from registry.errors import Rejected, TooLarge


def event(name: str = "deploy", **fields: object) -> AgentEvent:
    return AgentEvent(id="", name=name, **fields)  # type: ignore[arg-type]


async def test_only_the_last_events_are_stored() -> None:
    events = LocalEvents()
    for number in range(EVENTS_KEPT + 5):
        await events.fire(event(f"e{number}"))
    kept = events.list()
    assert (len(kept), kept[0].name, kept[-1].l_time) == (EVENTS_KEPT, "e5", EVENTS_KEPT + 5)


async def test_an_event_wakes_all_waiting_tasks() -> None:
    events = LocalEvents()
    async with asyncio.TaskGroup() as group:
        waiting = [group.create_task(events.wait(60)) for _ in range(3)]
        await asyncio.sleep(0)
        await events.fire(event())
    assert [task.result() for task in waiting] == [True] * 3
    assert await events.wait(0.001) is False


async def test_an_event_for_other_nodes_is_not_stored() -> None:
    events = LocalEvents(lambda event: event.name == "mine")
    await events.fire(event("other"))
    await events.fire(event("mine"))
    assert [(kept.name, kept.l_time) for kept in events.list()] == [("mine", 2)]


async def test_a_fired_event_is_listed_when_fire_returns() -> None:
    """The pool delivers an agent's own event in a later turn of the event loop."""

    def send(name: str, payload: bytes) -> None:
        asyncio.get_running_loop().call_later(0.01, events.receive_gossip, name, payload)

    events = GossipEvents(send, lambda event: event.name != "other")
    fired = await events.fire(event("mine"))
    assert [kept.id for kept in events.list()] == [fired.id]
    await events.fire(event("other"))  # returns although this node does not store the event
    assert [kept.id for kept in events.list()] == [fired.id]


@pytest.mark.parametrize(("authorized", "stored"), [("deploy", 1), ("harmless", 0)])
def test_a_payload_cannot_name_another_event(authorized: str, stored: int) -> None:
    """A server checks the token for the outer name, and does not read the payload."""
    events = GossipEvents(lambda name, payload: None, lambda event: True)
    payload = encode_event(AgentEvent(id=str(uuid.uuid4()), name="deploy"))
    events.receive_gossip(PREFIX + authorized, payload)
    assert len(events.list()) == stored


@pytest.mark.parametrize(
    ("fields", "wanted"),
    [
        ({}, True),
        ({"node_filter": "^n"}, True),
        ({"node_filter": "^x"}, False),
        ({"service_filter": "web"}, True),
        ({"service_filter": "db"}, False),
        ({"service_filter": "web", "tag_filter": "v1"}, True),
        ({"service_filter": "web", "tag_filter": "v2"}, False),
    ],
)
def test_filters(fields: dict[str, object], wanted: bool) -> None:
    assert concerns(event(**fields), "n1", {"web": ["v1"]}) is wanted


def test_a_filter_cannot_backtrack_endlessly() -> None:
    assert not concerns(event(node_filter="(a+)+$"), "a" * 60 + "!", {})


def test_an_invalid_filter_is_rejected_and_matches_nothing() -> None:
    with pytest.raises(Rejected, match="Invalid node filter: error parsing regexp: "):
        validate_event(event(node_filter="("))
    assert not concerns(event(node_filter="("), "(", {})


def test_the_size_limit_counts_the_name_twice() -> None:
    validate_event(event("n" * 10, payload=b"x" * 425))
    with pytest.raises(TooLarge, match="512 bytes before encoding"):
        validate_event(event("n" * 10, payload=b"x" * 426))


def test_a_tag_filter_needs_a_service_filter() -> None:
    with pytest.raises(Rejected, match="Cannot provide tag filter without service filter"):
        validate_event(event(tag_filter="v1"))
