"""Cached summaries of services are the same as newly computed ones."""

import random

import pytest

from registry.features.console.summary_cache import SummaryCache
from registry.raft.messages import Entry, EntryKind
from registry.server.skipped_entries import log_failure
from registry.state.catalog.summaries import SumUpServices
from registry.state.machine import StateMachine, encode_command
from registry.storage.memory import MemoryStore
from support.inputs.random_commands import RandomCommands

START_MS = 1_700_000_000_000


async def test_cached_summaries_follow_every_change() -> None:
    machine = StateMachine(MemoryStore(), report=log_failure)
    summaries = SummaryCache(machine)
    made = RandomCommands(random.Random(5), START_MS)
    seen = set()
    for index in range(11, 600):
        entry = Entry(index, 1, EntryKind.COMMAND, encode_command(made.draw(index)))
        machine.apply([entry])
        if index % 3:
            continue
        expected = SumUpServices().run(machine.reader)
        result_index, pages = await summaries.find(SumUpServices())
        assert (result_index, list(pages.rows())) == expected
        seen.add(str(expected[1]))
    assert len(seen) > 20


async def test_unchanged_services_are_not_read_again(monkeypatch: pytest.MonkeyPatch) -> None:
    machine = StateMachine(MemoryStore(), report=log_failure)
    summaries = SummaryCache(machine)
    await summaries.find(SumUpServices())
    monkeypatch.delattr(StateMachine, "snapshot")
    await summaries.find(SumUpServices())
