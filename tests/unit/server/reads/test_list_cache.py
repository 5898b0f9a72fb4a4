"""Cached lists give the same answers as the store, and read and encode only the changed rows."""

import asyncio
import random
from collections import Counter
from typing import Any
from unittest.mock import patch

import pytest

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.acl.rules import AclRule
from registry.http.api import empty_response, encode_json
from registry.http.responses import long_responses
from registry.http.responses.long_responses import set_list
from registry.http.schemas.catalog_objects import InstanceObject, instance_object
from registry.server import long_reads
from registry.server.long_reads import FirstSlice, TakesLong
from registry.server.reads import list_cache
from registry.server.reads.filters import compile_expression
from registry.server.reads.list_cache import ListCache
from registry.server.reads.read_runner import Reads
from registry.state import key_listings, kv, recent_changes
from registry.state.base import Query, ReadOptions
from registry.state.catalog.commands import Register
from registry.state.catalog.health import ServiceHealth
from registry.state.catalog.queries import ServiceNodes
from registry.state.key_listings import KvList
from registry.state.kv import KvDeleteTree, KvSet
from registry.testing.consensus import AlwaysLeader
from registry.values.catalog import Service
from support.agents.state import START_MS, Replica
from support.inputs.random_commands import PREFIXES, RandomCommands
from support.runs.seeds import seed_from

SEED = seed_from("REGISTRY_LIST_CACHE_SEED")

CHOICES: list[dict[str, Any]] = [
    {},
    {"tags": ("V2",)},
    {"node_meta": {"rack": "1"}},
    {"near": "n2"},
]
QUERIES: list[Query] = [
    *(KvList(prefix=prefix) for prefix in PREFIXES),
    *(kind(name="Web", **choice) for kind in (ServiceHealth, ServiceNodes) for choice in CHOICES),
    ServiceHealth(name="Web", passing_only=True),
    ServiceHealth(name="db"),
]
HIDDEN = {"key": "a/b", "node": "n1", "service": "db"}
SOME_PERMISSIONS = Permissions([AclRule(*each, True, "deny") for each in HIDDEN.items()], "allow")


class CountedSlice(FirstSlice):
    """Ends after a number of looks at the clock."""

    looks = 1_000_000

    def _look_at_clock(self) -> None:
        self.looks -= 1
        if self.looks < 0:
            raise TakesLong


async def body_of(rows: Any, show: Any, fits: Any = None) -> bytes:
    response = empty_response(200)
    await set_list(response, rows, show, fits)
    return response.body


async def after_first_read(replica: Replica, reader: CountedSlice) -> ListCache:
    """A cache that keeps the list of all keys from the next read on."""
    lists = ListCache(replica.machine, reader)
    assert await lists.find(KvList(), ALL_PERMISSIONS) is None
    return lists


def filled(count: int) -> Replica:
    """A replica with this number of keys and of instances. Each node has four instances."""
    replica = Replica()
    for number in range(count):
        write(replica, number, 1)
    return replica


def write(replica: Replica, number: int, version: int) -> None:
    service = Service(id=str(number), name="web", port=version)
    register = Register(node="n" + "\x00" * (number // 4), address="10.0.0.1", service=service)
    replica.apply_all([KvSet(key=b"%d" % number, flags=version), register])


@pytest.mark.parametrize("is_tight", [False, True], ids=["usual limits", "tight limits"])
async def test_answers_equal_those_of_the_store(
    is_tight: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(long_reads, "_ROWS_PER_LOOK", 1)
    if is_tight:
        monkeypatch.setattr(kv, "TREE_KEYS_MAX", 0)
        monkeypatch.setattr(recent_changes, "ROWS_MAX", 2)
        monkeypatch.setattr(recent_changes, "KEY_ROWS_MAX", 2)
        limits = {"BYTES_MAX": 5000, "ROWS_MAX": 3, "SKIPPED_READS": 1, "_CHANGES_MIN": 1}
        for name, value in limits.items():
            monkeypatch.setattr(list_cache, name, value)
    rng = random.Random(SEED)
    replica = filled(0 if is_tight else 6)
    commands = RandomCommands(rng, START_MS)
    store = replica.machine.reader
    reader = CountedSlice(store)
    dump = replica.dump()
    lists = ListCache(replica.machine, reader)
    seen = Counter[str]()
    for step in range(500):
        batch = [commands.draw(replica.index + 1) for _ in range(rng.randint(1, 3))]
        replica.now_ms = batch[0].now_ms
        replica.apply_all(batch)
        if step % 100 == 50:
            dump = replica.dump()
        elif step % 200 == 99:
            replica.machine.restore([dump])
        elif step % 200 == 199:
            replica.restore(dump)
        for query in rng.sample(QUERIES, 5):
            permissions = rng.choice((None, SOME_PERMISSIONS))
            reader.looks = rng.choice((1000, rng.randrange(8)))
            try:
                found = await lists.find(query, permissions or ALL_PERMISSIONS)
            except TakesLong:
                found = None
            seen["interrupted"] += reader.looks < 0
            assert lists.size <= list_cache.BYTES_MAX
            if found is not None:
                index, rows = query.run_as(permissions, store) if permissions else query.run(store)
                where = f"REGISTRY_LIST_CACHE_SEED={SEED}, step {step}, {query}"
                assert found == (index, rows), where
                assert await body_of(found[1], repr) == encode_json(list(map(repr, rows))), where
                seen["with rows"] += bool(rows)
    assert min(seen["interrupted"], seen["with rows"]) > 100


@pytest.mark.parametrize("query", [KvList(), ServiceHealth(name="web"), ServiceNodes(name="web")])
async def test_only_the_changed_row_is_encoded_again(
    query: Query, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(long_reads, "FIRST_SLICE_S", 1000.0)
    replica = filled(20)
    shown = list[Any]()
    reads = Reads(
        replica.machine,
        AlwaysLeader(replica.machine),
        hold_timeout_s=1.0,
        access=None,
        acl_mode_check=None,
        has_own_checks=None,
    )
    show = shown.append
    await reads.read(query, ReadOptions(takes_pages=True))  # the first may keep nothing
    for version, count in ((1, 20), (2, 21), (2, 21)):
        write(replica, 7, version)
        await body_of((await reads.read(query, ReadOptions(takes_pages=True))).value, show)
        assert len(shown) == count


async def test_filters_judge_only_changed_rows_and_do_not_mix(monkeypatch) -> None:
    monkeypatch.setattr(long_responses, "SLICE_S", -1.0)
    replica, query = filled(200), ServiceHealth(name="web")
    lists = ListCache(replica.machine, CountedSlice(replica.machine.reader))
    filters = [compile_expression(f"Service.Port == {port}", InstanceObject) for port in (1, 2)]
    shown = []

    def show(row: Any) -> InstanceObject:
        shown.append(row)
        return instance_object(row)

    for number, used in enumerate([filters, filters, filters[:1], filters[:1]]):
        write(replica, number, 2)
        shown.clear()
        _, rows = await lists.find(query, ALL_PERMISSIONS)
        bodies = await asyncio.gather(*(body_of(rows, show, fits) for fits in used))
        assert bodies == [await body_of(replica.ask(query), instance_object, it) for it in used]
    assert len(shown) == 1


async def test_the_next_read_continues_after_the_end_of_a_slice() -> None:
    replica = filled(200)
    lists = await after_first_read(replica, reader := CountedSlice(replica.machine.reader))
    reader.looks = 4
    expected = KvList().run(replica.machine.reader)
    with patch.object(key_listings, "decode_entry", wraps=kv.decode_entry) as decode:
        assert await lists.find(KvList(), ALL_PERMISSIONS) == expected
    assert reader.looks < 0
    assert decode.call_count == 201  # only the row at the end of the slice is read twice
    reader.looks = 4
    assert await lists.find(KvList(), ALL_PERMISSIONS) == expected
    assert reader.looks >= 0


async def test_a_long_list_is_not_cached_until_it_is_short_again() -> None:
    replica = filled(1)
    lists = await after_first_read(replica, CountedSlice(replica.machine.reader))
    assert await lists.find(KvList(), ALL_PERMISSIONS)
    size = lists.size
    value = bytes(list_cache.LIST_BYTES_MAX // 4)
    replica.apply_all([KvSet(key=b"large/%d" % number, value=value) for number in range(4)])
    assert await lists.find(KvList(), ALL_PERMISSIONS) is None
    assert lists.size < size
    replica.apply(KvDeleteTree(prefix=b"large/"))
    assert not any(
        [await lists.find(KvList(), ALL_PERMISSIONS) for _ in range(list_cache.SKIPPED_READS)]
    )
    assert await lists.find(KvList(), ALL_PERMISSIONS)
    assert lists.size == size


async def test_an_answer_does_not_change_while_its_encoding_pauses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(long_responses, "SLICE_S", -1.0)
    replica = filled(100)
    lists = await after_first_read(replica, CountedSlice(replica.machine.reader))
    async with asyncio.TaskGroup() as group:
        bodies = {}
        for version, show in enumerate((repr, len), 2):
            write(replica, 99, version)
            found = await lists.find(KvList(), ALL_PERMISSIONS)
            assert found
            task = group.create_task(body_of(found[1], show))
            bodies[task] = encode_json([show(row) for row in replica.ask(KvList())])
        await asyncio.sleep(0)
        assert not any(task.done() for task in bodies)
    assert [task.result() for task in bodies] == list(bodies.values())
