"""A restore validates every row, missing rows do no harm, and the invariants find wrong rows."""

import random
from types import ModuleType
from typing import Annotated, Any
from unittest.mock import Mock

import msgspec
import pytest

from registry.appconfig.files.rollout_strategy import RolloutStrategy
from registry.features.acl.state.auth_methods import AclAuthMethod, BindingRule
from registry.features.acl.state.login import SetAuthMethod, SetBindingRule
from registry.features.acl.state.policies import SetRole
from registry.features.acl.state.tokens import LIFETIME_NS_MIN, CreateToken
from registry.features.appconfig.rollout.commands import AdvanceRollout
from registry.features.appconfig.rollout.records import STARTING, Instance
from registry.features.appconfig.store.branch_heads import RecordCommit
from registry.features.appconfig.tables.commits import Commit
from registry.features.kv.versions.commands import PIECE, SetVersioning, TidyVersions
from registry.features.kv.versions.storage import Limits
from registry.features.leases.state import RegisterLease
from registry.features.mesh.entries import SetConfigEntry
from registry.features.queries.definitions import PreparedQuery, ServiceQuery, Template
from registry.features.queries.state import CreateQuery, ExecuteQuery, ListQueries
from registry.features.steering.state import SetDrain, SetWeight
from registry.raft.messages import Entry, EntryKind
from registry.state.acl.replicas import Replicas, StoreReplicas
from registry.state.acl.setup import SetUpAcl
from registry.state.backup.dump import Pair
from registry.state.backup.rows import BadRow, RowReader
from registry.state.base import Command, Query, Refused
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.coordinates import ListCoordinates, NodeCoordinate, UpdateCoordinates
from registry.state.catalog.health import (
    AllHealth,
    ChecksInState,
    NodeChecks,
    NodeHealth,
    ServiceChecks,
    ServiceHealth,
)
from registry.state.catalog.queries import ListNodes, ListServices, NodeServices, ServiceNodes
from registry.state.changes import Cursor
from registry.state.cluster import CreateIdentity
from registry.state.freeze import SetFreeze
from registry.state.key_listings import KvKeys, KvList
from registry.state.kv import ENTRIES, KvDelete, KvDeleteTree, KvEntry, KvPurge, KvSet
from registry.state.level import FEATURE_LEVEL, RaiseLevel
from registry.state.lock_commands import KvLock, KvRelease
from registry.state.locks import RELEASED_MAX
from registry.state.machine import SCHEMA, encode_command
from registry.state.operator import GetAutopilot
from registry.state.sessions import SessionCreate, SessionDestroy, SessionList, SessionsOfNode
from registry.state.sinks import AdvanceSink
from registry.state.tables import INDEX_MAX, Table, rows_under
from registry.storage.keys import STATE, encode_parts, encode_u64
from registry.storage.memory import MemoryStore
from registry.testing.storage import put
from registry.values.acl import AclRole, Token
from registry.values.catalog import Check, CheckSpec, Service
from registry.values.coordinates import Coordinate
from registry.values.fields.levels import NO_NEED, Need, Since
from registry.values.leases import Lease
from registry.values.steering import Target
from support.agents.state import Replica
from support.inputs.families import REMEDY, family_commands
from support.inputs.random_commands import RandomCommands
from support.inputs.releases import release_of, report_of
from support.invariants import RULES, assert_state, store_of

NODE_ID = "11111111-2222-3333-4444-555555555555"
ADDRESS = "10.0.0.1"


@pytest.fixture(scope="module")
def full() -> Replica:
    """A replica with rows in every table. Tests must not change it."""
    replica = Replica()
    service = Service(id="web-1", name="web", connect={"Native": True})
    checks = (
        Check(check_id="alive", name="alive", status="passing"),
        Check(check_id="web", name="web", status="passing", service_id="web-1"),
    )
    register = Register(node="n", id=NODE_ID, address=ADDRESS, service=service, checks=checks)
    assert replica.apply(register) is True
    sessions = [
        replica.apply(SessionCreate(node="n", node_checks=("alive",), ttl="9s", ttl_ns=9 * 10**9)),
        replica.apply(SessionCreate(node="n", lock_delay_ns=15 * 10**9)),
        replica.apply(SessionCreate(node="n", lock_delay_ns=15 * 10**9)),
    ]
    for session in sessions:
        assert replica.apply(KvLock(key=b"lock/" + session.id.encode(), session=session.id))
    many = replica.apply(SessionCreate(node="n")).id
    replica.apply_all([KvLock(key=b"many/%d" % at, session=many) for at in range(RELEASED_MAX + 1)])
    flaps = [Check(check_id="flaps", status=status) for status in ("passing", "critical")]
    flaps.append(Check(check_id="external", definition=CheckSpec(http="http://a:b@db/")))
    commands: list[Command] = [
        AdvanceSink(name="sink", cursor=Cursor(1, 1)),
        KvSet(key=b"config/large", value=bytes(50_000)),
        KvDelete(key=b"config/large"),
        SessionDestroy(id=sessions[2].id),  # its delay still gets a date
        RaiseLevel(to=6),  # the last level whose releases write `config-exemption`
        TidyVersions(),
        SetVersioning(limits=Limits(bytes_max=40_000)),
        *(Register(node="n", skip_node_update=True, checks=(each,)) for each in flaps * 6),
        Register(node="gone", address=ADDRESS, service=Service(id="gone", name="gone")),
        Deregister(node="gone"),
        CreateIdentity(),
        RegisterLease(lease=Lease(service=Service(name="shop", address=ADDRESS), ttl_ms=1000)),
        SessionDestroy(id=many),
        SessionDestroy(id=sessions[1].id),
        KvSet(key=b"a/b", value=b"1"),
        KvSet(key=b"c"),
        KvDelete(key=b"c"),
        KvSet(key=b"t/1"),
        KvDeleteTree(prefix=b"t/"),
        *(KvSet(key=b"config/%d" % at) for at in range(2 * PIECE)),
        KvDeleteTree(prefix=b"config/"),
        CreateQuery(
            query=PreparedQuery(
                name="q", service=ServiceQuery(service="web"), session=sessions[0].id
            )
        ),
        CreateQuery(
            query=PreparedQuery(
                name="t-",
                service=ServiceQuery(service="web"),
                template=Template(type="name_prefix_match"),
            )
        ),
        SetConfigEntry(kind="service-defaults", name="web", settings={"Protocol": "http"}),
        SetFreeze(stage="none"),
        Register(node="n", skip_node_update=True, checks=(flaps[0],)),
        report_of("web", "n", "web-1"),
        release_of({"web": {"a": 1}}, repository="config"),
        RaiseLevel(to=FEATURE_LEVEL),
        RecordCommit(commit=Commit(repository="config", id="c0ffee", head=1)),
        release_of({"web": {"a": 2}}, strategy=RolloutStrategy()),
        release_of({"web": {"a": 3}}, strategy=RolloutStrategy()),
        AdvanceRollout(
            app="web",
            number=3,
            step=0,
            phase=STARTING,
            taken=(Instance(app="web", node="n", id="web-1", service="web"),),
        ),
        UpdateCoordinates(updates=(NodeCoordinate(node="n", coord=Coordinate()),)),
        *family_commands("web"),
        SetDrain(target=Target("web"), force=True, ttl_ms=1),
        SetWeight(target=Target("web"), weight=5),
        SetUpAcl(),
        StoreReplicas(replicas=Replicas(tokens=(Token(accessor_id="a", auth_method="m"),))),
        SetRole(role=AclRole(name="r")),
        CreateToken(token=Token(), ttl_ns=24 * 60 * LIFETIME_NS_MIN),
        SetAuthMethod(method=AclAuthMethod(name="m", type="jwt")),
        SetBindingRule(rule=BindingRule(auth_method="m", bind_type="role", bind_name="r")),
    ]
    for command in commands:
        assert not isinstance(replica.apply(command), Refused), command
    return replica


def rows(replica: Replica) -> list[Pair]:
    return list(replica.machine.reader.scan(STATE, b"t"))


def table_of(key: bytes) -> bytes:
    return key[: key.index(b"\x00\x00") + 2]


def test_rows_of_all_tables_are_valid(full: Replica) -> None:
    reader = RowReader(SCHEMA.modules)
    pairs = rows(full)
    assert list(reader.validate_rows(pairs)) == pairs
    assert reader.highest_index == full.index
    held = {table_of(key) for key, _ in pairs}
    missing = {key for key in reader._tables if key not in held and b"restore" not in key}
    assert not missing, f"no example writes a row of these tables: {REMEDY}"


@pytest.mark.parametrize("seed", range(5))
def test_rows_written_by_random_commands_are_valid(seed: int) -> None:
    replica = Replica()
    commands = RandomCommands(random.Random(seed), replica.now_ms)
    for index in range(1, 300):
        command = encode_command(commands.draw(index))
        replica.machine.apply([Entry(index, 1, EntryKind.COMMAND, command)])
        if index % 23 == 0:
            assert_state(replica.machine.reader)


#: Tables in which a copy of a row under another key is legal, with a row that is not.
_WRONG_ROWS = {
    "index": (b"kvs", encode_u64(INDEX_MAX)),
    "kv": (b"a", msgspec.msgpack.encode(KvEntry(1, 1, 0, 1, NODE_ID, b""))),
    "times": (encode_u64(2), encode_u64(1)),
}

#: Tables whose rows may outlast their subject. There, it is a missing row that does harm.
_MAY_BE_STALE = ("kv-expiry", "kv-releases")


@pytest.fixture(scope="module")
def sound(full: Replica) -> list[Pair]:
    """The rows of `full` after a restore and during the next one, which fills the last tables."""
    replica = Replica()
    replica.restore(full.dump())
    replica.stage(b"piece")
    replica.apply(SetFreeze(stage="none"))
    assert_state(replica.machine.reader)
    return rows(replica)


def tables_with_rules() -> set[str]:
    reader = Mock(wraps=store_of([]))
    for rule in RULES:
        rule(reader)
    scanned = {table_of(call.args[0])[1:-2].decode() for call in reader.scan.call_args_list}
    return scanned.union(_WRONG_ROWS)


@pytest.mark.parametrize("name", sorted(tables_with_rules().difference(_MAY_BE_STALE)))
def test_a_stale_row_breaks_an_invariant(sound: list[Pair], name: str) -> None:
    table = STATE + encode_parts(name)
    key, value = next(rows_under(store_of(sound), table))
    key, value = _WRONG_ROWS.get(name, (b"old" + key, value))
    list(RowReader(SCHEMA.modules).validate_rows([(table + key, value)]))  # a restore accepts it
    with pytest.raises(AssertionError):
        assert_state(store_of([*sound, (table + key, value)]))


@pytest.mark.parametrize(
    ("names", "rule"),
    [
        ("kv-expiry", "each tombstone and lock delay expires"),
        ("kv-releases", "a lock has a live session"),
        ("session", "a lock has a live session"),
        ("kv-locks", "is missing"),
        ("catalog.checks-state", "is missing"),
        ("catalog.node session kv", "an instance has its node"),
        (
            "catalog.node catalog.services catalog.inst catalog.conn session kv",
            "a check has its node",
        ),
        ("acl-methods", "a binding rule has its auth method"),
        ("config-releases", "a release has one rollout for each application"),
    ],
)
def test_missing_rows_break_an_invariant(sound: list[Pair], names: str, rule: str) -> None:
    lost = tuple(STATE + each.encode() for each in names.split())
    with pytest.raises(AssertionError, match=rule):
        assert_state(store_of(row for row in sound if not row[0].startswith(lost)))


def test_a_backup_with_a_stale_row_is_restored_and_takes_writes(sound: list[Pair]) -> None:
    stale = STATE + encode_parts("kv-locks", NODE_ID) + b"a"
    replica = Replica()
    replica.restore(Replica(store_of([*sound, (stale, b"")])).dump())
    assert replica.machine.reader.get(stale) == b""
    assert replica.apply(KvSet(key=b"a")) is True


#: Tables whose values are not validated.
_NOT_READ = ("applied", "kv-locks", "session-nodes", "session-checks", "kv-expiry")
_NOT_READ += ("versions-live",)


def test_a_damaged_row_is_rejected_with_its_name(full: Replica) -> None:
    reader = RowReader(SCHEMA.modules)
    for key, _ in rows(full):
        name = table_of(key)[1:-2].decode()
        if name in _NOT_READ:
            continue
        with pytest.raises(BadRow, match=f'table "{name}", row "(?s:.+)": '):
            list(reader.validate_rows([(key, b"\xc1")]))


@pytest.mark.parametrize(
    ("pair", "reason"),
    [
        pytest.param(
            (STATE + encode_parts("gadgets", "x"), b""),
            'table "gadgets", row "x": this version has no such table',
            id="unknown-table",
        ),
        pytest.param((b"s", b""), "no such table", id="no-table"),
        pytest.param(
            (STATE + encode_parts("index") + b"kvs", encode_u64(INDEX_MAX + 1)),
            f'table "index", row "kvs": {INDEX_MAX + 1} is not a valid index',
            id="index-too-high",
        ),
        pytest.param(
            (ENTRIES + b"a", msgspec.msgpack.encode(KvEntry(-1, 1, 0, 0, "", b""))),
            'table "kv", row "a": -1 is not a valid index',
            id="negative-index",
        ),
        pytest.param(
            (ENTRIES + b"a", msgspec.msgpack.encode(KvEntry(1, -1, 0, 0, "", b""))),
            'table "kv", row "a": -1 is not a valid index',
            id="negative-create-index",
        ),
        pytest.param(
            (STATE + encode_parts("kv-expiry") + b"short", b""), "neither a tombstone", id="expiry"
        ),
        pytest.param(
            (STATE + encode_parts("session-nodes") + b"\xff", b""), "can't decode", id="no-text"
        ),
    ],
)
def test_an_invalid_row_is_rejected(pair: Pair, reason: str) -> None:
    with pytest.raises(BadRow) as error:
        list(RowReader(SCHEMA.modules).validate_rows([pair]))
    assert reason in str(error.value)


QUERIES: list[Query] = [
    ListNodes(),
    ListServices(),
    ServiceNodes(name="web"),
    ServiceNodes(name="web", connect=True),
    NodeServices(node="n"),
    NodeServices(node=NODE_ID[:8]),
    AllHealth(),
    ChecksInState(state="any"),
    ChecksInState(state="passing"),
    NodeChecks(node="n"),
    NodeHealth(),
    ServiceChecks(name="web"),
    ServiceHealth(name="web"),
    ServiceHealth(name="web", connect=True),
    KvList(),
    KvKeys(),
    GetAutopilot(),
    ListQueries(),
    ExecuteQuery(name="q"),
    SessionList(),
    SessionsOfNode(node="n"),
    ListCoordinates(),
]

COMMANDS: list[Command] = [
    KvPurge(),
    KvRelease(),
    KvRelease(),
    Register(node="n", id=NODE_ID, address="10.0.0.2", service=Service(id="web-1", name="api")),
    Register(node="n", address="10.0.0.2", checks=(Check(check_id="alive", status="critical"),)),
    KvDeleteTree(),
    Deregister(node="n", service_id="web-1"),
    Deregister(node="n"),
    Register(node="n", id=NODE_ID, address=ADDRESS, service=Service(id="web-1", name="web")),
]


@pytest.mark.parametrize("seed", range(60))
def test_missing_rows_break_no_query_or_command(full: Replica, seed: int) -> None:
    """A third of the rows is missing: there are instances without a node, locks without a session.

    All queries and commands must still run without an exception.
    """
    rng = random.Random(seed)
    store = MemoryStore()
    put(store, *(row for row in rows(full) if rng.random() >= 1 / 3 or b"applied" in row[0]))
    replica = Replica(store)
    for command in rng.sample(COMMANDS, len(COMMANDS)):
        for query in QUERIES:
            answer: Any = replica.ask(query)
            msgspec.msgpack.encode(answer)
        replica.apply(command)


def test_a_snapshot_needs_the_level_of_the_fields_that_it_sets() -> None:
    class Gadget(msgspec.Struct, omit_defaults=True):
        owner: Annotated[str, Since(9)] = ""

    family = ModuleType("gadgets")
    table = vars(family)["GADGETS"] = Table("gadgets", Gadget)
    reader = RowReader([family])
    for gadget, need in ((Gadget(), NO_NEED), (Gadget("ann"), Need(9, "Gadget.owner"))):
        list(reader.validate_rows([(table.key("a"), msgspec.msgpack.encode(gadget))]))
        assert reader.need == need
