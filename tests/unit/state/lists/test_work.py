"""A read costs as much as the change before it, and the memory follows the data."""

import asyncio
import math
import tracemalloc

import pytest

from registry.acl.filtered_results import FilteringPermissions
from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.acl.rules import AclRule
from registry.acl.usage import RecordingPermissions
from registry.features.acl.state.tokens import CreateToken, ListTokens
from registry.features.appconfig.store.application_queries import ListApplications
from registry.features.console.state.health import AGE_MAX_MS, ServiceStates
from registry.features.steering.state import ReadDrains, SetDrain
from registry.http.api import JSON_TYPE, ApiResponse
from registry.http.endpoints import catalog
from registry.http.responses import encoder
from registry.http.responses.long_responses import set_list
from registry.http.schemas.catalog_objects import InstanceObject, ServiceNodeObject, instance_object
from registry.server import long_reads
from registry.server.long_reads import answer_on_snapshot, run_query
from registry.server.reads.filters import compile_expression
from registry.server.views import rows as view_rows
from registry.state.base import ReadOptions, ReadResult, WriteOrigin
from registry.state.catalog import fail_open, queries, summaries
from registry.state.catalog.addresses import FindAddress
from registry.state.catalog.commands import Register
from registry.state.catalog.coordinates import NodeCoordinate, UpdateCoordinates
from registry.state.catalog.credentials import ESM_SERVICE
from registry.state.catalog.health import (
    AllHealth,
    ChecksInState,
    NodeHealth,
    ServiceChecks,
    ServiceHealth,
)
from registry.state.catalog.queries import ListInstances, ListNodes, ListServices, ServiceNodes
from registry.state.key_listings import KvKeys, KvList
from registry.state.kv import KvDelete, KvDeleteTree, KvSet
from registry.state.lists import memory, sources, written
from registry.state.lists.memory import PAGE_MEMORY
from registry.state.lists.pages import Pages, encode
from registry.state.sessions import SessionCreate, SessionList, SessionsOfNode
from registry.values.acl import Token
from registry.values.catalog import FAIL_OPEN_KEY, Check, CheckSpec, Service
from registry.values.coordinates import Coordinate
from registry.values.steering import Target
from support.access.guarded import ROOT, guarded_agent
from support.agents.servers import client_of
from support.agents.state import Replica, RowCounter, newest_replica
from support.inputs.list_changes import small_pages
from support.inputs.releases import release_of

ROWS = 300
WEB = ServiceHealth(name="web")
SOME = Permissions([AclRule(each, "n0001", True, "deny") for each in ("node", "key")], "allow")


@pytest.fixture(autouse=True)
def constants():
    """Makes pages small. A test that changes one of these constants again must use this fixture."""
    PAGE_MEMORY.clear()
    with small_pages() as patch:
        patch.setattr(long_reads, "FIRST_SLICE_S", math.inf)
        yield patch
    PAGE_MEMORY.clear()


def changes(number, version=0, *, status="passing", meta=None):
    """One more version of one row of each list."""
    node = f"n{number:04}"
    service = Service(id="web", name="web", port=version, tags=(f"v{version}",), meta=meta)
    check = Check(check_id="up", service_id="web", status=status, output=f"{version}")
    address = f"10.{version}.{number // 200}.{number % 200}"
    return [
        Register(node=node, address=address, service=service, checks=(check,)),
        KvSet(key=f"{node}/{version}".encode(), flags=version),
        SessionCreate(node="n0000"),
        CreateToken(token=Token(), ttl_ns=(60 + number) * 10**9),
    ]


def filled(rows=ROWS, **options):
    replica = newest_replica()
    replica.apply_all([each for number in range(rows) for each in changes(number, **options)])
    return replica


def read(replica, query, permissions=ALL_PERMISSIONS):
    """Return the value, and the number of rows that were read from the store."""
    counter = RowCounter(replica.machine.reader)
    reader = replica.machine.lists.at_present()(counter)
    return run_query(query, permissions, reader, takes_pages=True)[1], counter.rows


def counting(function, calls):
    return lambda *arguments: calls.append(arguments) or function(*arguments)


async def respond(rows, show, fits=None):
    response = ApiResponse(200, b"", JSON_TYPE, [], is_json=True)
    await set_list(response, rows, show, fits)
    await encoder.format_body(response, pretty=False, gzip=True)


LISTS = [
    KvList(),
    KvKeys(prefix=b"n"),
    KvKeys(prefix=b"n", separator=b"/"),
    ListNodes(),
    ListServices(),
    ListInstances(),
    ServiceNodes(name="web"),
    WEB,
    ServiceHealth(name="web", passing_only=True),
    AllHealth(),
    NodeHealth(),
    ServiceChecks(name="web"),
    ChecksInState(state="any"),
    ChecksInState(state="passing"),
    summaries.SumUpServices(),
    FindAddress(address="10.9.9.9"),
    SessionList(),
    SessionsOfNode(node="n0000"),
    ListTokens(at_ms=Replica().now_ms + 100_000),
]


@pytest.mark.parametrize("token", [ALL_PERMISSIONS, SOME], ids=["all rows", "most rows"])
async def test_a_read_after_one_write_handles_a_few_rows(token, monkeypatch):
    replica = filled()
    shown, checked, compressed = [], [], []
    show = counting(repr, shown)
    monkeypatch.setattr(Permissions, "allows", counting(Permissions.allows, checked))
    monkeypatch.setattr(encoder, "_deflated", counting(encoder._deflated, compressed))
    for query in LISTS:
        if query == NodeHealth() and token is SOME:
            continue  # it has no pages for this token, because one row may hide many services
        costs = []
        for version in 1, 2, 3:
            replica.apply_all(changes(150, version))
            for calls in shown, checked, compressed:
                calls.clear()
            value, stored = read(replica, query, FilteringPermissions(token))
            if isinstance(value, Pages):
                await respond(value, show)
            costs.append((stored, len(shown), len(checked), len(compressed)))
        assert max(costs[-1]) < ROWS // 6, (query, costs)


async def test_each_filter_looks_only_at_the_changed_page():
    replica = filled()
    filters = [compile_expression(f"Service.Port == {port}", InstanceObject) for port in (0, 1)]
    shown = []
    show = counting(instance_object, shown)
    counts = []
    for version in 1, 2:
        replica.apply_all(changes(150, version))
        shown.clear()
        for fits in filters:
            await respond(read(replica, WEB)[0], show, fits)
        counts.append(len(shown))
    assert counts[0] == 2 * ROWS
    assert counts[1] < 10


async def test_filtered_services_convert_only_the_changed_instances(monkeypatch):
    replica = filled()
    fits = compile_expression("ServicePort != 0", ServiceNodeObject)
    shown = []
    monkeypatch.setattr(
        catalog, "service_node_object", counting(catalog.service_node_object, shown)
    )
    for number, tags in (1, ["v1"]), (2, ["v1", "v2"]):
        replica.apply_all(changes(100 * number, number))
        shown.clear()
        assert await catalog.tags_by_name(read(replica, ListInstances())[0], fits) == {"web": tags}
    assert 0 < len(shown) < 10


async def test_the_tags_of_a_service_are_not_sorted_again_for_each_page(monkeypatch):
    replica = Replica()
    services = (Service(id="web", name="web", tags=(f"{number:03}",)) for number in range(ROWS))
    replica.apply_all([Register(node=it.tags[0], address="::1", service=it) for it in services])
    sorts = []
    monkeypatch.setattr(queries, "sorted", counting(sorted, sorts), raising=False)
    expected = {"web": [f"{number:03}" for number in range(ROWS)]}
    assert read(replica, ListServices())[0] == expected
    assert await catalog.tags_by_name(read(replica, ListInstances())[0], None) == expected
    assert sum(len(items) for (items,) in sorts) < 5 * ROWS


async def test_a_list_by_distance_encodes_only_what_has_changed(monkeypatch):
    monkeypatch.setattr("registry.state.lists.pages.PAGE_BYTES", 4000)
    replica = filled()
    places = (Coordinate(vec=(number * 7 % ROWS / 1000,) + (0.0,) * 7) for number in range(ROWS))
    updates = (NodeCoordinate(node=f"n{at:04}", coord=each) for at, each in enumerate(places))
    replica.apply(UpdateCoordinates(updates=tuple(updates)))
    shown = []
    show = counting(repr, shown)
    for version in 1, 2:
        replica.apply_all(changes(150, version))
        shown.clear()
        await respond(read(replica, ServiceHealth(name="web", near="n0000"))[0], show)
    assert 0 < len(shown) < ROWS // 4


async def test_one_failing_instance_of_a_service_that_fails_open_costs_no_count_of_all(monkeypatch):
    options = {"meta": {FAIL_OPEN_KEY: "100%"}}
    replica = filled(**options)
    judged = []
    monkeypatch.setattr(fail_open, "_is_counted", counting(fail_open._is_counted, judged))
    for number in 100, 200:
        replica.apply_all(changes(number, 1, status="critical", **options))
        judged.clear()
        rows = list(read(replica, WEB)[0].rows())
    assert sum(row.fails_open for row in rows) == 2
    assert len(judged) < 20


async def test_a_subscription_encodes_and_compares_only_the_changed_page(monkeypatch):
    replica = filled()
    old = await view_rows.content_of(ReadResult(index=1, value=read(replica, WEB)[0]))
    split = []
    monkeypatch.setattr(view_rows, "encoded_rows", counting(view_rows.encoded_rows, split))
    replica.apply_all(changes(150, 1))
    new = await view_rows.content_of(ReadResult(index=1, value=read(replica, WEB)[0]))
    edits = await view_rows.edits_between(old, new)
    assert edits == [view_rows.Run(0, 150), new.rows[150], view_rows.Run(151, ROWS - 151)]
    assert len(split) == 1
    plain = await view_rows.content_of(ReadResult(index=1, value=replica.ask(WEB)))
    assert plain.version == new.version, "a digest must not depend on the pages"


def test_the_first_listing_of_a_directory_skips_its_subdirectories():
    replica = Replica()
    replica.apply_all([KvSet(key=b"a/%d/%d" % (number % 2, number)) for number in range(ROWS)])
    replica.apply(KvSet(key=b"a/1/last"))
    pages, stored = read(replica, KvKeys(prefix=b"a/", separator=b"/"))
    assert list(pages.rows()) == [b"a/0/", b"a/1/"]
    assert stored < 20


def test_the_keys_of_large_values_are_not_all_read_again(constants):
    constants.setattr(sources, "_STORED_BYTES_MAX", 3000)
    constants.setattr(sources, "USUAL_BYTES", 24_000)
    constants.setattr("registry.state.key_listings._Names.rows_max", 512)
    replica = Replica()
    replica.apply_all([KvSet(key=b"%03d" % number, value=bytes(900)) for number in range(ROWS)])
    for version in 1, 2, 3:
        replica.apply(KvSet(key=b"150", value=bytes(900), flags=version))
        stored = read(replica, KvKeys())[1]
    assert stored < 10


def test_a_release_costs_the_list_of_applications_one_page(constants):
    constants.setattr(f"{ListApplications.__module__}._Applications.rows_max", 4)
    replica = newest_replica()
    apps = [f"app{number:02}" for number in range(60)]
    replica.apply(release_of({app: {"a": 1} for app in apps}))
    _, first = read(replica, ListApplications())
    replica.apply(release_of({"app30": {"a": 2}}))
    value, second = read(replica, ListApplications())
    assert 0 < second < first // 6
    assert list(value.rows()) == [replica.ask(ListApplications(app=app))[0] for app in apps]


def test_tokens_with_equal_rules_each_see_only_their_own_authors():
    replica = filled(2)
    origin = WriteOrigin(accessor="ann")
    replica.apply(SetDrain(target=Target(node="n0000"), origin=origin))
    rules = [AclRule(each, "", True, "read") for each in ("node", "service")]
    for accessor in "ann", "bob", "ann":
        token = Permissions(rules, accessor=accessor)
        (drain,) = read(replica, ReadDrains(), FilteringPermissions(token))[0].rows()
        assert (drain.author is not None) == (accessor == "ann")


def test_a_token_whose_use_is_recorded_has_each_row_checked_in_each_read():
    replica = filled(20)
    used = []
    token = RecordingPermissions(Permissions([], "allow"), used.append)
    for _ in range(2):
        read(replica, ListNodes(), FilteringPermissions(token))
    assert len(used) == 40


@pytest.mark.parametrize("is_restored", [False, True], ids=["a write", "a snapshot"])
async def test_a_read_in_the_background_has_the_state_of_its_start(is_restored):
    replica = filled(20)
    before = WEB.run(replica.machine.reader)
    async with asyncio.TaskGroup() as group:
        slow = group.create_task(answer_on_snapshot(WEB, replica.machine, takes_pages=False))
        await asyncio.sleep(0)
        if is_restored:
            replica.machine.restore([filled(2).dump()])
        else:
            replica.apply_all(changes(2, 1))
        read(replica, WEB)
    assert slow.result() == before
    assert list(read(replica, WEB)[0].rows()) == replica.ask(WEB)


def test_an_older_read_does_not_take_the_pages_of_a_newer_one():
    replica = filled(20)
    machine = replica.machine
    before, snapshot, with_lists = replica.ask(WEB), machine.snapshot(), machine.lists.at_present()
    replica.apply_all(changes(2, 1))
    read(replica, WEB)
    assert WEB.run(with_lists(snapshot))[1] == before
    assert list(read(replica, WEB)[0].rows()) == replica.ask(WEB) != before


def test_a_kept_state_of_health_lasts_for_the_rest_of_its_minute():
    replica = filled(1, status="critical")
    start_ms = (replica.now_ms // AGE_MAX_MS + 1) * AGE_MAX_MS
    seconds = []
    for later_ms in 0, AGE_MAX_MS - 1, AGE_MAX_MS:
        (web,) = read(replica, ServiceStates(now_ms=start_ms + later_ms))[0].rows()
        seconds.append(web.cause.downtime_s)
    assert [each - seconds[0] for each in seconds] == [0, 0, 60]


def test_a_queue_leaves_no_empty_pages_behind():
    replica = Replica()
    for first in range(0, 2000, 40):
        replica.apply_all([KvSet(key=b"%05d" % number) for number in range(first, first + 40)])
        replica.apply_all([KvDelete(key=b"%05d" % (it - 40)) for it in range(first, first + 40)])
        read(replica, KvList())
    assert replica.machine.lists.size < 40 * sources.USUAL_BYTES // 2


async def test_writes_to_a_small_list_do_not_fill_the_memory():
    replica = filled(10)
    for version in range(2000):
        replica.apply(KvSet(key=b"n0001/0", value=b"%0900d" % version))
        await respond(read(replica, KvList(), FilteringPermissions(SOME))[0], repr)
        await (read(replica, KvList())[0]).read_shared()
    assert PAGE_MEMORY.size < 2.5 * 2**20
    assert replica.machine.lists.size < 20_000


def test_the_lists_of_deleted_data_and_of_unknown_names_are_not_kept(monkeypatch):
    monkeypatch.setattr(written, "KEYS_MAX", 20)
    replica = Replica()
    for number in range(600):
        replica.apply(KvSet(key=b"%d/" % number, value=bytes(20_000)))
        read(replica, KvList(prefix=b"%d/" % number))
        replica.apply(KvDeleteTree(prefix=b"%d/" % number))
        read(replica, ServiceHealth(name=f"none-{number}"))
    assert replica.machine.lists.size < 2.5 * 2**20


async def test_lists_that_have_become_empty_give_the_caches_no_room():
    replica = Replica()
    for number in range(1500):
        query = KvList(prefix=b"%d/" % number)
        replica.apply(KvSet(key=query.prefix, value=bytes(1000)))
        await respond(read(replica, query)[0], repr)
        replica.apply(KvDelete(key=query.prefix))
        read(replica, query)
    assert PAGE_MEMORY.size < 1.1 * 2**20


def test_the_options_of_kept_lists_count_as_their_memory(monkeypatch):
    monkeypatch.setattr(memory, "limit_bytes", lambda: 32 << 20)
    replica = filled(1)
    tracemalloc.start()
    try:
        for number in range(200):
            meta = {"rack": f"{number:050000}"}
            read(replica, ChecksInState(state="any", node_meta=meta), Permissions())
        held, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert held < memory.kept_bytes_max()


async def test_an_agent_with_little_memory_keeps_the_beginning_of_a_long_list(monkeypatch):
    monkeypatch.setattr(memory, "limit_bytes", lambda: 8 << 20)
    replica = filled()
    for _ in range(2):
        pages, stored = read(replica, AllHealth())
        assert list(pages.copy().rows()) == replica.ask(AllHealth())
        await respond(pages, repr)
    assert 0 < replica.machine.lists.size + PAGE_MEMORY.size <= 1 << 20
    assert 0 < stored < 3 * ROWS


async def test_a_client_agent_caches_no_secret_of_a_token_or_of_a_check():
    spec = CheckSpec(http="http://user:password@db/")
    service = Service(id=ESM_SERVICE, name=ESM_SERVICE)
    checks = (Check(check_id="c", definition=spec),)
    async with guarded_agent() as agent, client_of([f"127.0.0.1:{agent.ports.server}"]) as client:
        await client.write(Register(node="n", address="::1", service=service, checks=checks), ROOT)
        for query, secret in (ListTokens(), ROOT), (ChecksInState(state="any"), "password"):
            value = (await client.read(query, ReadOptions(takes_pages=True), ROOT)).value
            assert not (isinstance(value, Pages) and value.is_shared)
            assert secret.encode() in encode(list(view_rows.rows_of(value)))
        nodes = await client.read(ListNodes(), ReadOptions(takes_pages=True), ROOT)
        assert nodes.value.is_shared
