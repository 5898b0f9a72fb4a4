"""When the agents of a fleet sync."""

import asyncio
import random
from collections import Counter
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from registry.agent.local import sync_reports
from registry.calls.syncs import AgentProof, Epoch
from registry.errors import NoLeader, Rejected
from registry.values.catalog import Adjustment


@pytest.mark.parametrize(("agents", "seconds"), [(100, 0), (1000, 5)])
async def test_only_a_large_fleet_spreads_its_syncs(
    monkeypatch: pytest.MonkeyPatch, agents: int, seconds: int
) -> None:
    """The agents run one after the other, each from the news of a new leader until its sync."""
    waits_s: list[float] = []

    async def sleep(pause_s: float) -> None:
        waits_s[-1] += pause_s

    async def ask(call: object, token: str) -> Epoch:
        return Epoch("new leader", 1)

    monkeypatch.setattr(
        sync_reports, "asyncio", SimpleNamespace(**vars(asyncio) | {"sleep": sleep})
    )
    sync = Mock(blocked=(), blocked_changed=asyncio.Event(), next_full=Mock(side_effect=EOFError))
    backend = Mock(ask=ask)
    rng = random.Random(1)
    local = Mock(adjustments={}, services={})
    for _ in range(agents):
        waits_s.append(0)
        with pytest.raises(EOFError):
            await sync_reports.SyncReports(
                sync, backend, AgentProof(), lambda: agents, rng, local
            ).run()
    assert max(waits_s) <= seconds
    assert max(Counter(map(int, waits_s)).values()) < 250  # in any one second


async def test_a_drain_that_blank_servers_lack_is_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    sync = Mock(blocked=(), blocked_changed=asyncio.Event(), next_full=Mock(side_effect=EOFError))
    backend = Mock(ask=AsyncMock(return_value=Epoch("blank")))
    local = Mock(adjustments={"db": Adjustment("disk"), "gone": Adjustment()}, services={"db": 1})
    reports = sync_reports.SyncReports(
        sync, backend, AgentProof(), lambda: 1, random.Random(1), local
    )
    with pytest.raises(EOFError):
        await reports.run()
    assert ["service=db" in each and "disk" in each for each in caplog.messages] == [True]


@pytest.mark.parametrize(
    ("error", "agents", "count"), [(Rejected, 20, 1), (Rejected, 1000, 0), (NoLeader, 20, 0)]
)
async def test_a_few_agents_introduce_themselves_to_a_leader_that_does_not_know_them(
    error: type[Exception], agents: int, count: int
) -> None:
    sync = Mock(blocked=(), blocked_changed=asyncio.Event())
    backend = Mock(ask=AsyncMock(side_effect=[error("no"), EOFError]))
    rng = Mock(random=lambda: 0.1, uniform=lambda *_: 0)
    reports = sync_reports.SyncReports(sync, backend, AgentProof(), lambda: agents, rng, Mock())
    reports.is_unknown.subscribe(introduce := Mock())
    with pytest.raises(EOFError):
        await reports.run()
    assert introduce.call_count == count


@pytest.mark.parametrize(
    ("error", "times", "count"), [(Rejected, 3, 0), (Rejected, 9, 1), (NoLeader, 9, 0)]
)
async def test_an_agent_that_stays_unknown_syncs_once(
    monkeypatch: pytest.MonkeyPatch, error: type[Exception], times: int, count: int
) -> None:
    monkeypatch.setattr(sync_reports, "retry_pause_s", Mock(return_value=0))
    sync = Mock(blocked=(), blocked_changed=asyncio.Event())
    backend = Mock(ask=AsyncMock(side_effect=[error("no")] * times + [EOFError]))
    rng = random.Random(1)
    with pytest.raises(EOFError):
        await sync_reports.SyncReports(sync, backend, AgentProof(), lambda: 20, rng, Mock()).run()
    assert sync.trigger_full.call_count == count
