"""The inbox: its limits, and the input that one step takes."""

import asyncio

from registry.raft.messages import AppendRequest, Entry, EntryKind, HeartbeatRequest
from registry.raft.shell.inbox import Inbox


def heartbeat(round_: int = 1) -> HeartbeatRequest:
    return HeartbeatRequest(sender="b", receiver="a", term=1, round=round_)


def append(entries: int) -> AppendRequest:
    return AppendRequest(
        sender="b",
        receiver="a",
        term=1,
        prev_index=0,
        prev_term=0,
        entries=tuple(Entry(n + 1, 1, EntryKind.COMMAND) for n in range(entries)),
    )


async def test_messages_beyond_the_limit_are_dropped_and_counted() -> None:
    inbox = Inbox(2)
    for round_ in range(5):
        inbox.receive(heartbeat(round_))
    assert inbox.dropped == 3
    assert inbox.take_messages(64) == [heartbeat(0), heartbeat(1)], "the first to come are kept"
    inbox.receive(heartbeat(7))
    assert inbox.dropped == 3, "there is room again"


async def test_a_step_takes_a_limited_number_of_entries() -> None:
    inbox = Inbox(100)
    messages = [append(3), append(3), heartbeat(), append(3)]
    for message in messages:
        inbox.receive(message)
    await inbox.wait()
    assert inbox.take_messages(4) == messages[:2], "up to the message that exceeds the limit"
    async with asyncio.timeout(1):
        await inbox.wait()
    assert inbox.take_messages(4) == messages[2:]


async def test_a_request_made_during_a_step_waits_for_the_next_one() -> None:
    inbox = Inbox(100)
    done: list[str] = []
    inbox.submit(lambda: inbox.submit(lambda: done.append("second")))
    inbox.submit(lambda: done.append("first"))
    await inbox.wait()
    for request in inbox.take_requests():
        request()
    assert done == ["first"]
    async with asyncio.timeout(1):
        await inbox.wait()
    for request in inbox.take_requests():
        request()
    assert done == ["first", "second"]
    assert inbox.take_requests() == []


async def test_the_first_input_wakes_the_loop() -> None:
    inbox = Inbox(100)
    async with asyncio.timeout(5), asyncio.TaskGroup() as group:
        waiting = group.create_task(inbox.wait())
        await asyncio.sleep(0)
        assert not waiting.done()
        inbox.receive(heartbeat())
        inbox.receive(heartbeat())
