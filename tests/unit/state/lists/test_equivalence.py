"""After any history, each list from kept pages equals the list that is read without any cache."""

import gzip
import math
import random
from collections import Counter
from contextlib import suppress

import pytest

from registry.acl.filtered_results import FilteringPermissions
from registry.errors import PermissionDenied
from registry.http.api import JSON_TYPE, ApiResponse
from registry.http.responses.encoder import format_body
from registry.http.responses.long_responses import set_list
from registry.runtime.wall_clock import now_ms
from registry.server import long_reads
from registry.server.long_reads import FirstSlice, answer_on_snapshot, run_query
from registry.server.reads import read_runner
from registry.state import kv
from registry.state.base import ReadOptions
from registry.state.lists import kept, memory, sources, written
from registry.state.lists.memory import PAGE_MEMORY
from registry.state.lists.pages import Pages
from registry.state.lists.query import PagedList
from registry.state.machine import SCHEMA
from registry.storage.throttled import TakesLong
from support.access.guarded import ROOT, guarded_agent
from support.agents.servers import client_of
from support.agents.state import newest_replica
from support.inputs.list_changes import (
    LISTS_OF_FEATURES,
    PERMISSIONS,
    RULES,
    any_change,
    every_list,
    small_pages,
)
from support.inputs.random_acl import acl_history
from support.inputs.random_commands import RandomCommands
from support.runs.seeds import seed_from

SEED = seed_from("REGISTRY_LISTS_SEED")


@pytest.fixture(autouse=True)
def _small_pages():
    with small_pages() as patch:
        patch.setattr(long_reads, "FIRST_SLICE_S", math.inf)
        yield
    PAGE_MEMORY.clear()


class CountedSlice(FirstSlice):
    """Ends after a number of looks at the clock."""

    looks = math.inf

    def _look_at_clock(self):
        self.looks -= 1
        if self.looks < 0:
            raise TakesLong


def rows_of(value):
    return list(value.copy().rows()) if isinstance(value, Pages) else value


async def body_of(rows, *, pretty=False, is_compressed=False):
    response = ApiResponse(200, b"", JSON_TYPE, [], is_json=True)
    await set_list(response, rows, repr)
    await format_body(response, pretty, is_compressed)
    body = response.body + b"".join(response.pieces or ())
    return gzip.decompress(body) if is_compressed else body


async def compare_during_a_history(steps):
    """Returns how often the interesting cases have come up."""
    rng = random.Random(SEED)
    replica = newest_replica()
    machine = replica.machine
    others = RandomCommands(rng, replica.now_ms)
    dump = replica.dump()
    seen = Counter()
    for step in range(steps):
        for _ in range(rng.randint(1, 3) if step else 40):
            replica.apply_all([any_change(rng, machine.reader) for _ in range(rng.randint(1, 4))])
        replica.apply_all([others.draw(replica.index + 1), *acl_history(rng, 1)])
        if step % 20 == 19:  # a kept state of health lasts for the rest of its minute
            replica.now_ms += 60_000
        if step % 40 == 20:
            dump = replica.dump()
        elif step % 80 == 39:
            machine.restore([dump])
        elif step % 80 == 79:
            replica.restore(dump)
        for query in rng.sample(every_list(replica.now_ms), 16):
            where = f"REGISTRY_LISTS_SEED={SEED}, step {step}, {query}"
            token = rng.choice(PERMISSIONS)
            asked, expected = FilteringPermissions(token), FilteringPermissions(token)
            reader = CountedSlice(machine.reader)
            reader.looks = rng.choice((math.inf, math.inf, rng.randrange(12)))
            try:
                with_lists = machine.lists.at_present()
                index, found = run_query(query, asked, with_lists(reader), takes_pages=True)
            except TakesLong:
                seen["interrupted"] += 1
                index, found = await answer_on_snapshot(
                    query, machine, takes_pages=True, permissions=asked
                )
            right_index, right = query.run_as(expected, machine.reader)
            assert rows_of(found) == right, where
            if isinstance(right, dict):
                assert list(found) == list(right), where
            assert (index, asked.has_hidden) == (right_index, expected.has_hidden), where
            assert machine.lists.size <= memory.kept_bytes_max(), where
            if isinstance(found, Pages):
                seen["several pages"] += len(found.pieces) > 2
                seen["filtered"] += asked.has_hidden and bool(right)
                seen["fails open"] += any(getattr(row, "fails_open", False) for row in right)
                pretty = rng.random() < 0.1
                body = await body_of(found, pretty=pretty, is_compressed=rng.random() < 0.5)
                assert body == await body_of(right, pretty=pretty), where
    return seen


@pytest.mark.parametrize("is_tight", [False, True], ids=["usual limits", "tight limits"])
async def test_each_list_equals_the_uncached_one(is_tight, monkeypatch):
    if is_tight:
        monkeypatch.setattr(kv, "TREE_KEYS_MAX", 0)
        monkeypatch.setattr(written, "KEYS_MAX", 12)
        monkeypatch.setattr(memory, "BYTES_MAX", 200_000)
        monkeypatch.setattr(kept, "_CHANGES_MAX", 30)
        monkeypatch.setattr(kept, "_SWEEP_BYTES", 0)
        monkeypatch.setattr(sources, "PAGE_BYTES", 150)
        monkeypatch.setattr("registry.state.lists.pages.PAGE_BYTES", 150)
    seen = await compare_during_a_history(84)
    assert len(seen) == 4
    assert min(seen.values()) > 10, seen


def test_the_lists_of_features_equal_the_uncached_ones():
    rng = random.Random(SEED)
    replica = newest_replica()
    machine = replica.machine
    commands = RandomCommands(rng, replica.now_ms)
    results = {query: set() for query in LISTS_OF_FEATURES}
    for step in range(300):
        replica.apply_all([commands.draw(replica.index + at) for at in range(1, 6)])
        for query, seen in results.items():
            token = rng.choice(PERMISSIONS[:3])
            asked, expected = FilteringPermissions(token), FilteringPermissions(token)
            reader = machine.lists.at_present()(machine.reader)
            index, found = run_query(query, asked, reader, takes_pages=False)
            right = *query.run_as(expected, machine.reader), expected.has_hidden
            where = f"REGISTRY_LISTS_SEED={SEED}, step {step}, {query}"
            assert (index, found, asked.has_hidden) == right, where
            seen.add(repr(found))
    assert min(map(len, results.values())) > 2, {it: len(results[it]) for it in results}


def test_the_history_reads_every_paged_list():
    paged = {each for each in SCHEMA.queries if issubclass(each, PagedList)}
    assert paged - set(map(type, [*every_list(0), *LISTS_OF_FEATURES])) == set()


@pytest.mark.parametrize("forgotten", ["get", "scan"])
async def test_a_page_that_forgets_what_it_has_read_is_noticed(forgotten, monkeypatch):
    def unrecorded(recorder, *arguments, **options):
        return getattr(recorder._reader, forgotten)(*arguments, **options)

    monkeypatch.setattr(sources._Recorder, forgotten, unrecorded)
    with pytest.raises(AssertionError, match="REGISTRY_LISTS_SEED"):
        await compare_during_a_history(84)


async def test_a_client_agent_gets_the_uncached_lists_while_policies_change(monkeypatch):
    rng = random.Random(SEED)
    readers = []
    monkeypatch.setattr(read_runner.Reads, "__init__", noting(read_runner.Reads.__init__, readers))
    seen = Counter()
    async with (
        guarded_agent() as agent,
        client_of([f"127.0.0.1:{agent.ports.server}"]) as client,
    ):
        (reads,) = readers
        machine = reads._machine
        issued = [await agent.issue(each) for each in RULES[1:4]]
        tokens = [ROOT, "", *(each.secret for each in issued)]
        snapshot = b""
        began_ms = now_ms()
        for step in range(24):
            for _ in range(6 if step else 120):
                await client.write(any_change(rng, machine.reader), ROOT)
            changed = rng.choice(issued)
            policy = {"Name": changed.policy_name, "Rules": rng.choice(RULES)}
            await agent.ok(f"PUT acl/policy/{changed.policy}", body=policy)
            if step == 6:
                snapshot = (await agent.send("GET snapshot")).content
            elif step == 16:
                headers = {"X-Consul-Token": ROOT}
                answer = await agent.http.put("/v1/snapshot", content=snapshot, headers=headers)
                assert answer.status_code == 200
            for query in rng.sample(every_list(began_ms), 24):
                token = rng.choice(tokens)
                where = f"REGISTRY_LISTS_SEED={SEED}, step {step}, {query}"
                with suppress(PermissionDenied):
                    found, right = await at_one_index(client, reads, query, token)
                    assert (found.index, found.filtered) == (right.index, right.filtered), where
                    assert rows_of(found.value) == right.value, where
                    seen[found.filtered] += 1
                    if isinstance(found.value, Pages):
                        seen["shared"] += found.value.is_shared
                        assert await body_of(found.value) == await body_of(right.value), where
    assert len(seen) == 4
    assert min(seen.values()) > 10, seen


async def at_one_index(client, reads, query, token):
    """Read through the client, and on the server without its pages. The agent also writes."""
    while True:
        index = reads._machine.index
        found = await client.read(query, ReadOptions(takes_pages=True), token)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(read_runner, "ListReader", lambda lists, index, reader: reader)
            right = await reads.read(query, ReadOptions(), token)
        if reads._machine.index == index:
            return found, right


def noting(init, instances):
    def noted(self, *arguments, **options):
        init(self, *arguments, **options)
        instances.append(self)

    return noted
