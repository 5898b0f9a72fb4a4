"""Concurrent registrations share writes to the disk, and behave as if they ran one by one."""

import asyncio
import random
from collections.abc import Awaitable, Iterator
from functools import partial

import pytest

from registry.agent.local.change_queue import GROUP_MAX
from registry.agent.local.persistence import Persistence
from registry.agent.local.record_file import EncodedRecords
from registry.agent.local.state import LocalState
from registry.errors import DiskFull, Rejected
from support.agents.local_agent import make_local, service, ttl
from support.timing.manual_clock import ManualClock

Writes = list[tuple[EncodedRecords, ...]]


@pytest.fixture
def writes(monkeypatch: pytest.MonkeyPatch) -> Writes:
    """The writes to a disk that takes one turn of the loop, and fails for the service "huge"."""
    found: Writes = []

    async def save(self: Persistence, *changes: EncodedRecords) -> None:
        await asyncio.sleep(0)
        if any(("services", "huge") in change for change in changes):
            raise DiskFull("full")
        found.append(changes)

    monkeypatch.setattr(Persistence, "save", save)
    return found


async def test_waiting_registrations_share_a_write(local: LocalState, writes: Writes) -> None:
    await asyncio.gather(*(local.add_service(service(f"s{n}")) for n in range(GROUP_MAX + 3)))
    assert list(map(len, writes)) == [1, GROUP_MAX, 2]


async def test_a_failed_write_fails_its_whole_group(local: LocalState, writes: Writes) -> None:
    calls = [local.add_service(service(name)) for name in ("a", "huge", "b")]
    results = await asyncio.gather(*calls, return_exceptions=True)
    assert [isinstance(each, DiskFull) for each in results] == [False, True, True]
    assert list(local.services) == ["a"]


async def test_a_cancelled_caller_leaves_the_queue(local: LocalState, writes: Writes) -> None:
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(local.add_service(service(name))) for name in "abc"]
        await asyncio.sleep(0)
        tasks[1].cancel()
    assert list(local.services) == ["a", "c"]


def random_changes(local: LocalState, seed: int) -> Iterator[Awaitable[object]]:
    """Yield changes by two clients. Each may only touch services with its own name."""

    def authorize(name: str, service_id: str, check_id: str = "") -> None:
        check = local.checks.get(check_id)
        for each in (service_id, check.service_id if check else ""):
            if each in local.services and local.services[each].definition.name != name:
                raise Rejected("denied")

    rng = random.Random(seed)
    for _ in range(1000):
        name, owner, check = map(rng.choice, ("xy", "abcde", "12345"))
        both = partial(authorize, name, owner, check)
        of_service = partial(authorize, name, owner)
        match rng.randrange(7):
            case 0 | 1 as replaces:
                definition = service(name, ttl(check), id=owner)
                yield local.add_service(definition, replace_checks=bool(replaces), authorize=both)
            case 2:
                yield local.remove_service(owner, authorize=of_service)
            case 3:
                yield local.add_check(ttl(check, service_id=owner), both)
            case 4:
                yield local.remove_check(check, authorize=partial(authorize, name, "", check))
            case 5:
                yield local.enter_maintenance(owner, authorize=of_service)
            case 6:
                yield local.leave_maintenance(owner, authorize=of_service)


async def test_groups_equal_changes_one_by_one(writes: Writes) -> None:
    grouped = make_local(ManualClock())
    plain = make_local(ManualClock())
    results = await asyncio.gather(*random_changes(grouped, 1), return_exceptions=True)
    assert max(map(len, writes)) > 2
    stored = [change for write in writes for change in write]
    writes.clear()
    for call, result in zip(random_changes(plain, 1), results, strict=True):
        assert repr(await asyncio.gather(call, return_exceptions=True)) == repr([result])
    assert stored == [change for write in writes for change in write]
    assert (grouped.services, list(grouped.checks)) == (plain.services, list(plain.checks))
