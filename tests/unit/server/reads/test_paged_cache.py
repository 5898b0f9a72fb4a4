"""Lists over the whole catalog equal those of the store, and only changed pages are made again."""

import asyncio
import gzip
import math
import random
from collections import Counter
from types import SimpleNamespace
from typing import Any

import pytest

from registry.acl.filtered_results import FilteringPermissions
from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.acl.rules import AclRule
from registry.http.api import JSON_TYPE, ApiResponse
from registry.http.endpoints import catalog
from registry.http.responses import encoder
from registry.http.responses.encoder import format_body
from registry.http.responses.long_responses import set_list
from registry.http.schemas.catalog_objects import CheckObject, ServiceNodeObject, check_object
from registry.server import long_reads
from registry.server.reads import paged_cache
from registry.server.reads.catalog_lists import CheckLists, InstanceList, NodeList, ServiceList
from registry.server.reads.filters import compile_expression
from registry.state import recent_changes
from registry.state.base import Query
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.health import ChecksInState
from registry.state.catalog.queries import ListInstances, ListNodes, ListServices
from registry.state.pages import Pages
from registry.values.catalog import Check, Service
from support.agents.state import START_MS, Replica
from support.inputs.random_commands import RandomCommands
from support.runs.seeds import seed_from

SEED = seed_from("REGISTRY_PAGED_CACHE_SEED")

ALL_CHECKS = ChecksInState(state="any")
QUERIES: list[Query] = [
    ListServices(),
    *(kind(node_meta=meta) for kind in (ListNodes, ListInstances) for meta in ({}, {"rack": "1"})),
    *(ChecksInState(state=state) for state in ("any", "passing", "critical", "none")),
    ChecksInState(state="any", node_meta={"rack": "1"}),
]
HIDDEN = {"node": "n1", "service": "db"}
SOME_PERMISSIONS = Permissions([AclRule(*each, True, "deny") for each in HIDDEN.items()], "allow")


@pytest.fixture(autouse=True)
def _short_reads_and_small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(long_reads, "FIRST_SLICE_S", math.inf)
    monkeypatch.setattr(paged_cache, "PAGE_BYTES", 300)


def registration(node: int, output: str = "", checks: int = 3) -> Register:
    own = tuple(Check(check_id=f"c{number}", output=output) for number in range(checks))
    return Register(node=f"h\x00{node:02}", address="10.0.0.1", checks=own)


def filled(nodes: int) -> Replica:
    replica = Replica()
    replica.apply_all([registration(node) for node in range(nodes)])
    return replica


async def body_of(
    rows: Any, show: Any, fits: Any = None, *, pretty: bool = False, encoding: str = ""
) -> bytes:
    response = ApiResponse(200, b"", JSON_TYPE, [], is_json=True)
    await set_list(response, rows, show, fits)
    await format_body(response, pretty, encoding)
    body = response.body + b"".join(response.pieces or ())
    return gzip.decompress(body) if encoding else body


@pytest.mark.parametrize("is_tight", [False, True], ids=["usual limits", "tight limits"])
async def test_answers_equal_those_of_the_store(
    is_tight: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if is_tight:
        monkeypatch.setattr(recent_changes, "ROWS_MAX", 2)
        for name, value in {"BYTES_MAX": 4000, "PAGE_BYTES": 1, "_CHANGES_MIN": 1}.items():
            monkeypatch.setattr(paged_cache, name, value)
    rng = random.Random(SEED)
    replica = filled(0 if is_tight else 4)
    commands = RandomCommands(rng, START_MS)
    store = replica.machine.reader
    kinds = NodeList, CheckLists, InstanceList, ServiceList
    caches = {each.kind: each(replica.machine) for each in kinds}
    dump = replica.dump()
    seen = Counter[str]()
    for step in range(200):
        batch = [commands.draw(replica.index + 1) for _ in range(rng.randint(1, 4))]
        replica.now_ms = batch[0].now_ms
        replica.apply_all([*batch, commands.register()])
        if not is_tight:
            replica.apply(registration(rng.randrange(6), "<" * rng.randrange(90), rng.randrange(7)))
        if step % 50 == 25:
            dump = replica.dump()
        elif step % 100 == 49:
            replica.machine.restore([dump])
        elif step % 100 == 99:
            replica.restore(dump)
        for query in rng.sample(QUERIES, 3):
            where = f"REGISTRY_PAGED_CACHE_SEED={SEED}, step {step}, {query}"
            rules = rng.choice((ALL_PERMISSIONS, SOME_PERMISSIONS))
            asked = FilteringPermissions(rules)
            expected = FilteringPermissions(rules)
            monkeypatch.setattr(long_reads, "FIRST_SLICE_S", -1.0 if step % 7 == 0 else math.inf)
            cache = caches[type(query)]
            if not cache.covers(query, asked):
                assert isinstance(query, ListInstances), where
                assert query.node_meta or rules is SOME_PERMISSIONS, where
                continue
            index, found = await cache.find(query, asked)
            assert cache.size <= paged_cache.BYTES_MAX
            right_index, right = query.run_as(expected, store)
            assert (index, asked.has_hidden) == (right_index, expected.has_hidden), where
            if not isinstance(found, Pages):
                assert list(found.items()) == list(right.items()), where
                continue
            seen["several pages"] += len(found.pieces) > 1
            seen["filtered"] += asked.has_hidden
            assert list(found.copy().rows()) == right, where
            if step % 4 == 0:
                show = rng.choice((repr, ascii))
                pretty = rng.random() < 0.3
                body = await body_of(found, show, pretty=pretty, encoding=rng.choice(("", "gzip")))
                assert body == await body_of(right, show, pretty=pretty), where
    assert min(seen["several pages"], seen["filtered"]) > 10


async def test_a_compressed_page_is_right_in_each_place_and_format() -> None:
    replica = filled(10)
    cache = CheckLists(replica.machine)
    for node in range(10):
        for pretty in (False, True, False):
            _, pages = await cache.find(ALL_CHECKS, ALL_PERMISSIONS)
            expected = await body_of(replica.ask(ALL_CHECKS), check_object, pretty=pretty)
            assert await body_of(pages, check_object, pretty=pretty, encoding="gzip") == expected
        replica.apply(Deregister(node=registration(node).node))


async def test_only_the_changed_page_is_encoded_and_compressed_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    replica = filled(40)
    shown = list[Check]()
    compressed = list[bytes]()
    cache = CheckLists(replica.machine)
    show = shown.append
    deflated = encoder._deflated

    def recorded(throttle: Any, text: bytes) -> bytes:
        compressed.append(text)
        return deflated(throttle, text)

    monkeypatch.setattr(encoder, "_deflated", recorded)
    await body_of((await cache.find(ALL_CHECKS, ALL_PERMISSIONS))[1], show, encoding="gzip")
    assert len(shown) == 120
    assert len(compressed) > 20
    shown.clear()
    compressed.clear()
    replica.apply(registration(7, "new", checks=1))
    await body_of((await cache.find(ALL_CHECKS, ALL_PERMISSIONS))[1], show, encoding="gzip")
    assert "new" in {check.output for check in shown}
    assert len(shown) < 15
    assert len(compressed) <= 3  # the pages with that node, and the closing bracket


async def test_a_filter_that_repeats_judges_only_the_changed_page() -> None:
    replica = filled(40)
    cache = CheckLists(replica.machine)
    shown = list[Check]()

    def show(check: Check) -> CheckObject:
        shown.append(check)
        return check_object(check)

    counts = []
    for node, output in enumerate(["a", "a", "b", "b", "a"]):
        replica.apply(registration(7 * node, output, checks=1))
        fits = compile_expression(f"Output == {output}", CheckObject)
        shown.clear()
        _, pages = await cache.find(ALL_CHECKS, ALL_PERMISSIONS)
        expected = await body_of(replica.ask(ALL_CHECKS), check_object, fits)
        assert await body_of(pages, show, fits) == expected != b"[]"
        counts.append(len(shown))
    assert counts[::2] == [120] * 3
    assert max(counts[1::2]) < 15


async def test_filtered_services_convert_only_the_changed_instances(monkeypatch) -> None:
    def instance(number: int, tag: str) -> Register:
        service = Service(id="i", name=f"s{number % 3}", tags=(tag, f"t{number}"))
        return Register(node=f"n{number}", address="10.0.0.1", service=service)

    replica = Replica()
    replica.apply_all([instance(number, "old") for number in range(60)])
    cache, fits = (
        InstanceList(replica.machine),
        compile_expression("new in ServiceTags", ServiceNodeObject),
    )
    shown, show = [], catalog.service_node_object
    monkeypatch.setattr(catalog, "service_node_object", lambda it: shown.append(it) or show(it))
    for number, expected in (4, {"s1": ["new", "t4"]}), (7, {"s1": ["new", "t4", "t7"]}):
        replica.apply(instance(number, "new"))
        shown.clear()
        _, pages = await cache.find(ListInstances(), ALL_PERMISSIONS)
        assert await catalog.tags_by_name(pages, fits) == expected
    assert 0 < len(shown) < 10


@pytest.mark.parametrize("is_restored", [False, True], ids=["a write", "a snapshot"])
async def test_a_read_in_the_background_leaves_no_outdated_list(
    is_restored: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    replica = filled(5)
    cache = CheckLists(replica.machine)
    before = ALL_CHECKS.run(replica.machine.reader)
    monkeypatch.setattr(long_reads, "FIRST_SLICE_S", -1.0)
    async with asyncio.TaskGroup() as group:
        slow = group.create_task(cache.find(ALL_CHECKS, ALL_PERMISSIONS))
        await asyncio.sleep(0)
        if is_restored:
            replica.machine.restore([filled(2).dump()])
        else:
            replica.apply(registration(2, "new"))
        monkeypatch.setattr(long_reads, "FIRST_SLICE_S", math.inf)
        await cache.find(ALL_CHECKS, ALL_PERMISSIONS)
    index, pages = slow.result()
    assert (index, list(pages.rows())) == before
    _, pages = await cache.find(ALL_CHECKS, ALL_PERMISSIONS)
    assert list(pages.rows()) == replica.ask(ALL_CHECKS)


@pytest.mark.parametrize("kind", [NodeList, ServiceList])
async def test_filtering_for_a_token_continues_in_the_background(
    kind: type[NodeList | ServiceList], monkeypatch: pytest.MonkeyPatch
) -> None:
    names = ["db", *(f"n{number}" for number in range(39))]
    replica = Replica()
    replica.apply_all(
        [Register(node=n, address="10.0.0.1", service=Service(id=n, name=n)) for n in names]
    )
    query = kind.kind()
    checked = []

    class Counting(FilteringPermissions):
        def allows(self, *permission: Any) -> bool:
            checked.append(permission)
            return super().allows(*permission)

    # Each check of a name takes a second, so the slice ends in the middle of the list.
    clock = SimpleNamespace(perf_counter=checked.__len__, thread_time=checked.__len__)
    monkeypatch.setattr(long_reads, "time", clock)
    monkeypatch.setattr(long_reads, "FIRST_SLICE_S", 20)
    monkeypatch.setattr(paged_cache, "PAGE_BYTES", 1)
    index, found = await kind(replica.machine).find(query, Counting(SOME_PERMISSIONS))
    value = list(found.rows()) if isinstance(found, Pages) else found
    assert (index, value) == query.run_as(SOME_PERMISSIONS, replica.machine.reader)
    assert len(checked) <= len(names) + 1  # only the interrupted page is checked again
