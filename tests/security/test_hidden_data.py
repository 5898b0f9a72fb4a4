"""What a read costs a server does not grow with the data that its token may not read.

Each query of the schema runs on two states, of which the second has ten times as many hidden rows.
Its arguments are chosen by the names of its fields, so a new query is covered without a change
here. A field with a new name fails the test until `ARGUMENTS` has values for it.

Memory is what Python allocates. Work on the event loop is counted in function calls, and that count
is also the clock that ends a read's first slice, so a busy machine changes nothing.
"""

import gc
import itertools
import math
import sys
import tracemalloc
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from typing import Any, NamedTuple
from unittest.mock import Mock

import msgspec
import pytest

from registry.errors import PermissionDenied
from registry.features.console.state import overview
from registry.features.kv.versions.queries import PRESENT
from registry.features.queries.definitions import PreparedQuery, ServiceQuery
from registry.features.timeline import storage as timeline
from registry.runtime.background import Throttle, Unthrottled
from registry.server import long_reads
from registry.server.acl.authorizer import Authorizer
from registry.server.reads.read_runner import Reads
from registry.server.secrets.keeper import SecretKeeper, SecretSettings
from registry.state import key_listings, recent_changes
from registry.state.acl.declarations import any_token, rows_where, unfiltered
from registry.state.acl.grants import Grant, RuleText, permissions_of
from registry.state.backup.dump import STATE_STOP
from registry.state.base import Query, ReadOptions, Refused
from registry.state.catalog import lookup
from registry.state.catalog.permissions import may_read_node
from registry.state.catalog.records import NODES, node_topic
from registry.state.lists import memory, sources
from registry.state.lists.kept import KeptLists
from registry.state.lists.query import PagedList
from registry.state.machine import SCHEMA
from registry.state.memory_query import MemoryQuery
from registry.state.recent_changes import Followed
from registry.state.schema import declared_in
from registry.state.tables import Table
from registry.state.topics import Topic
from registry.state.txn import KvOperation
from registry.storage import rocks
from registry.storage.keys import STATE
from registry.storage.rocks import RocksStore
from registry.storage.store import Reader
from registry.testing.consensus import AlwaysLeader
from registry.values.acl import AclLink
from registry.values.catalog import Node
from support.access.hidden_state import ADDRESS, COMMIT, NARROW, RACK, hidden_name, hidden_state
from support.agents.state import START_MS, Replica
from support.inputs.families import FAMILY_OWNERS, REMEDY, family_queries

#: More rows than a first slice reads, so that a scan of either state moves to the background.
SMALL = 70
LARGE = 10 * SMALL

#: The growth that counts as noise: less than 32 bytes and one call for each further hidden row.
NOISE_BYTES, NOISE_CALLS = 32 * (LARGE - SMALL), LARGE - SMALL
CALL_S = long_reads.FIRST_SLICE_S / 100

GRANTS = {"nothing": Grant("nothing"), "narrow": Grant("narrow", texts=(RuleText("p", NARROW),))}

#: Stands for the id of the session that holds the hidden locks.
SESSION = "the session"
_PREFIXES = (b"config/shared/", b"config/shared/h")
_SERVICES = ("web", "other")
_NODES = ("mine", "crowded")

#: The values that each field of a query takes, by the field's name. Flags need no entry.
ARGUMENTS: dict[str, tuple[Any, ...]] = {
    **dict.fromkeys(("name", "service", "app", "repository", "text"), _SERVICES),
    **dict.fromkeys(("node", "near", "agent_node", "asked_at"), _NODES),
    **dict.fromkeys(("key", "prefix"), _PREFIXES),
    **dict.fromkeys(("id", "accessor", "secret", "session"), (SESSION,)),
    **dict.fromkeys(("instance", "policy", "role", "auth_method", "file"), ("web",)),
    **dict.fromkeys(("index", "number", "limit"), (1,)),
    **dict.fromkeys(("now_ms", "at_ms"), (START_MS,)),
    **dict.fromkeys(("names", "ids"), (_SERVICES,)),
    **dict.fromkeys(("proofs", "notices", "missed", "unapplied", "buckets", "profiles"), ((),)),
    **dict.fromkeys(("at", "ListVersions.until", "CompareVersions.before"), (PRESENT,)),
    # These only leave out rows, or name a row that the states lack.
    **dict.fromkeys(("after", "before", "since", "since_ms", "until_ms", "start", "kinds"), ()),
    **dict.fromkeys(("target", "pin", "segment", "cluster_id"), ()),
    "address": (ADDRESS,),
    "commit": (COMMIT,),
    "kind": ("service-defaults", "node", "address"),
    "link": (AclLink(name="web"),),
    "node_meta": (RACK,),
    "parts": ((Followed("nodes"), Followed("services"), Followed("prefix", b"config/")),),
    "query": tuple(PreparedQuery(service=ServiceQuery(service=each)) for each in _SERVICES),
    "separator": (b"/",),
    "state": ("any", "passing"),
    "tags": (("v1",),),
    "operations": (
        *((KvOperation(verb="get-tree", key=each),) * 3 for each in _PREFIXES),
        tuple(
            KvOperation(verb="get", key=_PREFIXES[0] + hidden_name(at).encode())
            for at in range(128)
        ),
    ),
}


def queries_of(kind: type[Query], session: str) -> Iterator[Query]:
    """Yield the query with each choice of its required fields: alone, and with each other field."""
    if examples := [it for it in family_queries("web", hidden_name(1)) if type(it) is kind]:
        yield from examples
        return
    required, optional = {}, {}
    for field in msgspec.structs.fields(kind):
        values = ARGUMENTS.get(f"{kind.__name__}.{field.name}", ARGUMENTS.get(field.name))
        is_flag = field.type is bool or isinstance(field.default, bool)  # it may be `Annotated`
        values = (not field.default,) if is_flag else values
        assert values is not None, f"add values for {kind.__name__}.{field.name} to ARGUMENTS"
        values = [session if each == SESSION else each for each in values]
        (required if field.required else optional)[field.name] = values
    further = [{}, *({name: each} for name, values in optional.items() for each in values)]
    for values, more in itertools.product(itertools.product(*required.values()), further):
        yield kind(**dict(zip(required, values, strict=True)), **more)


class Cost(NamedTuple):
    peak_bytes: int
    calls_on_loop: int


class CallClock:
    """Counts the function calls of one thread, and stands in for the module `time`."""

    calls = 0

    def count(self, *event: object) -> None:
        self.calls += 1

    def perf_counter(self) -> float:
        return 1 + self.calls * CALL_S

    thread_time = perf_counter

    async def in_background[T](self, compute: Callable[[Throttle], T]) -> T:
        """Run a read's work in the background without a thread, and leave it out of the count."""
        sys.setprofile(None)
        try:
            return compute(Unthrottled())
        finally:
            sys.setprofile(self.count)


def reads_of(replica: Replica) -> Reads:
    """The reads of a server, with empty caches."""
    machine = replica.machine
    access = Authorizer(
        machine,
        Mock(find=GRANTS.get, needs_preparation=False, recheck_s=math.inf),
        Mock(),
        None,
        datacenter="dc1",
        default_policy="deny",
        key_list_policy=False,
    )
    return Reads(
        machine,
        AlwaysLeader(machine),
        hold_timeout_s=1.0,
        access=access,
        secrets=SecretKeeper(SecretSettings()),
        acl_mode_check=None,
        has_own_checks=None,
    )


async def cost_of(replica: Replica, query: Query, token: str, clock: CallClock) -> Cost:
    """The cost of a read. The first read of a list keeps pages, so the dearer of two counts."""
    reads = reads_of(replica)
    replica.machine.lists = KeptLists(replica.machine.index)
    memory.PAGE_MEMORY.clear()
    costs = []
    for _ in range(2 if isinstance(query, PagedList) else 1):
        clock.calls = 0
        gc.collect(0)
        tracemalloc.start()
        sys.setprofile(clock.count)
        try:
            query.topics(replica.machine.reader)  # as a blocking read does
            with suppress(PermissionDenied):
                await reads.read(query, ReadOptions(takes_pages=True), token)
        finally:
            sys.setprofile(None)
            costs.append(Cost(tracemalloc.get_traced_memory()[1], clock.calls))
            tracemalloc.stop()
    return Cost(*map(max, zip(*costs, strict=True)))


#: The tables that do not grow with the hidden rows.
UNCHANGING = {
    # One row, or one for each plugin or repository in the servers' settings.
    *("change-sinks", "cluster", "config-commits", "freeze", "lease-changes"),
    *("restored-loss", "timeline-lanes", "versions-status"),
    "config-exemption",
    # Only commands, and queries that need acl:read, scan these.
    *("acl-logins", "availability.removals"),
    # A reader of an application gets the totals of its rollout, which count hidden instances too.
    *("config-rollout-activity", "config-rollout-results", "config-trials"),
}

#: The queries that can also filter a finished result.
FILTERING = [
    kind
    for kind in SCHEMA.queries
    if kind.visible is not unfiltered and not issubclass(kind, MemoryQuery)
]

States = list[tuple[Replica, str]]


#: The limits of shared caches and buffers, lowered so that both states reach them.
LIMITS = (
    (lookup, "PROXIES_MAX", 40),
    (overview, "KEYS_NAMED_MAX", 40),
    (memory, "BYTES_MAX", 16384),
    (sources, "USUAL_BYTES", 4096),
    (sources, "_FIRST_ROWS", 8),
    (sources, "_LOOKUPS_MAX", 16),
    (sources.Source, "rows_max", 16),
    (key_listings._Names, "rows_max", 16),
    (recent_changes, "ROWS_MAX", 40),
    (recent_changes, "KEY_ROWS_MAX", 40),
    (rocks, "_RUN_PAIRS_MAX", 8),
    (timeline, "GROUP_RARE_MAX", 20),
)


@pytest.fixture(scope="module")
def states(tmp_path_factory: pytest.TempPathFactory) -> Iterator[States]:
    small, large = (RocksStore.open(tmp_path_factory.mktemp("state")) for _ in range(2))
    with closing(small), closing(large), pytest.MonkeyPatch.context() as patch:
        for module, name, limit in LIMITS:
            patch.setattr(module, name, limit)
        yield [hidden_state(small, SMALL), hidden_state(large, LARGE)]


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> CallClock:
    monkeypatch.setattr(long_reads, "time", clock := CallClock())
    monkeypatch.setattr(long_reads, "in_background", clock.in_background)
    return clock


async def growing(kind: type[Query], states: States, clock: CallClock) -> list[str]:
    """Describe each read of this type that costs more on the larger state."""
    (small, _), (large, _) = states
    found = []
    pairs = zip(*(queries_of(kind, session) for _, session in states), strict=True)
    for (query, same), token in itertools.product(pairs, GRANTS):
        await cost_of(small, query, token, clock)  # the first read builds decoders
        less = await cost_of(small, query, token, clock)
        more = await cost_of(large, same, token, clock)
        if (
            more.peak_bytes > less.peak_bytes + NOISE_BYTES
            or more.calls_on_loop > less.calls_on_loop + NOISE_CALLS
        ):
            found.append(f"{query!r:.150} for the token {token!r}: {less} -> {more}")
    return found


@pytest.mark.slow
@pytest.mark.parametrize("kind", SCHEMA.queries, ids=lambda kind: kind.__name__)
async def test_hidden_rows_cost_a_read_no_memory_and_no_longer_step(
    kind: type[Query], states: States, clock: CallClock
) -> None:
    found = await growing(kind, states, clock)
    assert not found, "\n".join(found)


@pytest.mark.slow
@pytest.mark.parametrize("kind", FILTERING, ids=lambda kind: kind.__name__)
async def test_a_narrow_token_still_gets_its_part(
    kind: type[Query], states: States, clock: CallClock
) -> None:
    replica, session = states[0]
    permissions = permissions_of(GRANTS["narrow"], "deny", "dc1")
    for query in queries_of(kind, session):
        with suppress(PermissionDenied):
            part = (await reads_of(replica).read(query, ReadOptions(), "narrow")).value
            if (whole := replica.ask(query)) is not None and not isinstance(whole, Refused):
                assert part == query.visible(permissions, whole), query


@pytest.mark.slow
async def test_a_query_that_keeps_hidden_rows_is_noticed(states: States, clock: CallClock) -> None:
    class Careless(Query[int], frozen=True):
        authorize = any_token
        visible = unfiltered

        def run(self, reader: Reader) -> tuple[int, int]:
            return 0, len([each.node for each in NODES.scan(reader)])

    class Unsliced(Careless, frozen=True):
        def run(self, reader: Reader) -> tuple[int, int]:
            return 0, 0

        def topics(self, reader: Reader) -> tuple[Topic, ...]:
            return (node_topic(max(each.node for each in NODES.scan(reader))),)

    assert await growing(Careless, states, clock)
    assert await growing(Unsliced, states, clock)


@pytest.mark.slow
def test_the_hidden_rows_are_in_every_table(states: States) -> None:
    """A new table needs rows in `hidden_state`, or its queries would pass on an empty table."""
    less, more = (
        Counter(
            key[len(STATE) : key.index(b"\0\0")]
            for key, _ in replica.machine.reader.scan(STATE, STATE_STOP)
        )
        for replica, _ in states
    )
    tables = declared_in(SCHEMA.modules, Table)
    names = {each.prefix[len(STATE) : -2] for each in tables}
    unchanging = {name.decode() for name in names if more[name] <= less[name]}
    # A family's commands run for each hidden name, so its tables grow if they can.
    assert unchanging - FAMILY_OWNERS.keys() == UNCHANGING, f"for new tables, {REMEDY}"


def test_a_list_cannot_be_filtered_after_it_was_built() -> None:
    with pytest.raises(TypeError, match="Careless would keep the rows that a token may not read"):

        class Careless(Query[list[Node]], frozen=True):
            authorize = any_token
            visible = rows_where(may_read_node)

            def run(self, reader: Reader) -> tuple[int, list[Node]]:
                return 0, list(NODES.scan(reader))
