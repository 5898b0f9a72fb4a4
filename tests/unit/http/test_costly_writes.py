"""Few costly writes are at work, and the others can be refused without an effect."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from registry import builtins
from registry.agent.facade import CatalogSync
from registry.http.endpoints import kv
from registry.http.requests.costly_writes import change_local
from registry.http.server import HttpServer
from registry.plugins import Plugins
from registry.runtime.fairness.slots import Slots
from registry.testing.plain_http import plain_client
from support.agents.local_agent import make_local
from support.timing.manual_clock import ManualClock
from support.timing.waiting import until

SENT = 36


@pytest.mark.parametrize(
    ("path", "padding", "is_outage", "at_work"),
    [
        ("kv/a", 500_000, False, 2),
        ("kv/a", 0, False, SENT),
        ("agent/service/register", 0, False, 32),
        ("agent/service/register", 0, True, SENT),
        ("agent/check/register", 0, False, 32),
    ],
)
async def test_the_excess_waits_before_its_effect(
    serve: Callable[..., Awaitable[HttpServer]],
    monkeypatch: pytest.MonkeyPatch,
    path: str,
    padding: int,
    is_outage: bool,
    at_work: int,
) -> None:
    started = []
    end = asyncio.Event()
    local = make_local(ManualClock())
    parts: dict[type, Any] = {}

    async def hang(*given: object) -> bool:
        started.append(given)
        return await end.wait()

    def waiting() -> list[Any]:
        queues = (each.queue for each in parts.values() if isinstance(each, Slots))
        return [ticket for queue in queues for ticket in queue.tickets]

    monkeypatch.setattr(kv, "write_or_try", hang)
    plugins = Plugins.load(builtins=builtins.load())
    server = await serve(local=local, plugins=plugins, _parts=parts)
    server.agent.sync = CatalogSync(hang, lambda: is_outage)
    check = {"TTL": "1h", "Notes": "x" * padding}
    body = {"Check": check} if "service" in path else check
    async with plain_client(f"http://127.0.0.1:{server.port}/v1") as client:
        answers = asyncio.gather(
            *(client.put(path, json={"Name": f"n{n}", **body}, timeout=60) for n in range(SENT))
        )
        await until(lambda: len(started) + len(waiting()) == SENT, seconds=30)
        for ticket in waiting():
            ticket.queue.refuse_older(-1)
        end.set()
        statuses = sorted(each.status_code for each in await answers)
    assert statuses == [200] * at_work + [429] * (SENT - at_work)
    assert len(local.checks if "agent" in path else started) == at_work


async def test_a_change_keeps_its_slot_for_the_sync_when_its_client_leaves() -> None:
    slots = Slots(4)
    held = []

    async def sync() -> None:
        held.append(bool(slots.working))
        if len(held) == 1:
            raise asyncio.CancelledError

    agent = Mock(part=lambda kind: slots, sync=CatalogSync(sync))
    with pytest.raises(asyncio.CancelledError):
        await change_local(Mock(agent=agent), AsyncMock())
    assert (held, slots.working) == ([True, True], {})
