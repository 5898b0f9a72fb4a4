"""Event queues: events arrive in order, and a slow listener does not delay the others."""

import asyncio

from registry.membership.serf.values import SerfEvent, UserEvent
from registry.membership.shell.listeners import BACKLOG_MAX, Listeners


async def test_each_listener_hears_everything_in_order() -> None:
    listeners = Listeners()
    with listeners.add() as first, listeners.add() as second:
        for number in range(3):
            listeners.put(UserEvent(number, "e"))
        listeners.close()
        for stream in (first, second):
            heard = [event async for event in stream]
            assert heard == [UserEvent(number, "e") for number in range(3)]


async def test_an_event_wakes_a_waiting_listener() -> None:
    listeners = Listeners()
    heard: list[SerfEvent] = []

    async def listen() -> None:
        with listeners.add() as stream:
            async for event in stream:
                heard.append(event)
                return

    async with asyncio.timeout(5), asyncio.TaskGroup() as group:
        group.create_task(listen())
        await asyncio.sleep(0)
        listeners.put(UserEvent(1, "e"))
    assert heard == [UserEvent(1, "e")]
    listeners.put(UserEvent(2, "e"))  # no listener is left
    assert len(heard) == 1


async def test_a_slow_listener_loses_the_oldest_events() -> None:
    listeners = Listeners()
    stream = listeners.add()
    for number in range(BACKLOG_MAX + 5):
        listeners.put(UserEvent(number, "e"))
    assert stream.dropped == 5
    assert await anext(stream) == UserEvent(5, "e")
