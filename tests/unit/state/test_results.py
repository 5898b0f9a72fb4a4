"""The results of all commands and queries can be encoded and decoded."""

import typing
from typing import Any

import msgspec
import pytest

from registry.errors import Corrupt
from registry.features.kv.versions.storage import Point
from registry.features.queries.definitions import PreparedQuery, ServiceQuery
from registry.features.queries.state import CreateQuery, ExecuteQuery, RunQuery
from registry.state.acl.replicas import ReplicaKind
from registry.state.backup.restore import SwitchState
from registry.state.base import Command, Query, ReadOptions, Refused
from registry.state.catalog.commands import Register
from registry.state.catalog.health import NodeHealth, ServiceHealth
from registry.state.catalog.queries import ListServices, NodeServices, ServiceNodes
from registry.state.key_listings import KvKeys, KvList
from registry.state.kv import KvGet, KvSet
from registry.state.machine import SCHEMA
from registry.state.operator import AutopilotSettings, GetAutopilot, SetAutopilot
from registry.state.results import decode_result, encode_result, result_type
from registry.state.sessions import SessionCreate, SessionInfo, SessionRenew
from registry.state.txn import (
    CheckOperation,
    KvOperation,
    NodeOperation,
    ServiceOperation,
    Txn,
    TxnRead,
)
from registry.testing.consensus import InstantBackend
from registry.values.acl import AclLink
from registry.values.catalog import Check, Node, Service


def round_trip(kind: type[Command] | type[Query], value: Any) -> Any:
    return decode_result(kind, encode_result(value))


@pytest.mark.parametrize(
    "kind", [*SCHEMA.commands, *SCHEMA.queries], ids=lambda kind: kind.__name__
)
def test_every_command_and_query_has_a_result_type(kind: type[Command] | type[Query]) -> None:
    """A new one fails here if its return annotation is Any or ambiguous."""
    wanted = result_type(kind)
    assert wanted is not Any
    assert Any not in typing.get_args(wanted)
    with pytest.raises(Corrupt):
        decode_result(kind, b"\xc1")
    refused = Refused("because", "conflict")
    assert round_trip(kind, refused) == refused


def test_a_restore_returns_none_through_another_server() -> None:
    """The result comes from `Restores.switch`, not from `apply`."""
    assert round_trip(SwitchState, None) is None


@pytest.fixture
async def backend() -> InstantBackend:
    """A state with records of all types."""
    backend = InstantBackend()
    register = Register(
        node="n1",
        address="10.0.0.1",
        tagged_addresses={"lan": "10.0.0.1"},
        service=Service(id="web1", name="web", tags=("a", "b"), port=80, meta={"x": "y"}),
        checks=(
            Check(node="n1", check_id="c1", name="C", status="passing", output="ok"),
            Check(node="n1", check_id="c2", name="S", status="warning", service_id="web1"),
        ),
    )
    assert await backend.write(register) is True
    await backend.write(KvSet(key=b"a/\xff", value=b"\x00\xff", flags=2**64 - 1))
    await backend.write(KvSet(key=b"a/b", value=b""))
    await backend.write(SetAutopilot(settings=AutopilotSettings(min_quorum=3)))
    query = PreparedQuery(id="", name="q", service=ServiceQuery(service="web"))
    await backend.write(CreateQuery(query=query))
    return backend


SOME_QUERIES = [
    KvGet(key=b"a/b"),
    KvGet(key=b"none"),
    KvList(prefix=b"a/"),
    KvKeys(prefix=b"", separator=b"/"),
    ListServices(),
    ServiceNodes(name="web"),
    NodeServices(node="n1"),
    NodeServices(node="none"),
    NodeHealth(),
    ServiceHealth(name="web"),
    GetAutopilot(),
    ExecuteQuery(name="q"),
    ExecuteQuery(name="none"),
    RunQuery(query=PreparedQuery(id="x", service=ServiceQuery(service="web"))),
    SessionInfo(id="nonsense"),
]


@pytest.mark.parametrize("query", SOME_QUERIES, ids=lambda query: type(query).__name__)
async def test_decoded_values_are_equal(backend: InstantBackend, query: Query) -> None:
    _, value = query.run(backend.machine.reader)
    again = round_trip(type(query), value)
    assert again == value
    assert type(again) is type(value)


@pytest.mark.parametrize("query", SCHEMA.queries, ids=lambda query: query.__name__)
async def test_every_query_returns_its_annotated_type(
    backend: InstantBackend, query: type[Query]
) -> None:
    """Runs every query with simple arguments."""
    simple: dict[Any, Any] = {
        AclLink: AclLink(name="web"),
        ReplicaKind: "token",
        str: "web",
        bytes: b"a",
        int: 0,
        bool: False,
        Point: Point(),
        PreparedQuery: PreparedQuery(service=ServiceQuery(service="web")),
    }
    types = typing.get_type_hints(query)  # without their bounds
    arguments = {
        field.name: ()
        if typing.get_origin(types[field.name]) is tuple
        else simple[types[field.name]]
        for field in msgspec.structs.fields(query)
        if field.required
    }
    value = (await backend.read(query(**arguments), ReadOptions())).value
    assert round_trip(query, value) == value


async def test_results_of_session_commands(backend: InstantBackend) -> None:
    session = await backend.write(SessionCreate(node="n1", checks=(), ttl_ns=10**10))
    assert round_trip(SessionCreate, session) == session
    assert round_trip(SessionRenew, session) == session
    assert round_trip(SessionRenew, None) is None


async def test_a_transaction_returns_records_of_every_type(backend: InstantBackend) -> None:
    operations = (
        KvOperation(verb="get", key=b"a/b"),
        NodeOperation(verb="get", node=Node(node="n1")),
        ServiceOperation(verb="get", node="n1", service=Service(id="web1")),
        CheckOperation(verb="get", check=Check(node="n1", check_id="c1")),
    )
    _, read = TxnRead(operations=operations).run(backend.machine.reader)
    assert [type(row).__name__ for row in read.results] == ["KvResult", "Node", "Service", "Check"]
    assert round_trip(TxnRead, read) == read
    failed = await backend.write(Txn(operations=(KvOperation(verb="get", key=b"none"),)))
    assert failed.errors
    assert round_trip(Txn, failed) == failed


@pytest.mark.parametrize(
    "raw",
    [
        b"",
        encode_result("text"),
        msgspec.msgpack.encode([None, [[], []], 1])[:-1],
        msgspec.msgpack.encode([None, [[[9, None]], []]]),
        msgspec.msgpack.encode([None, b"\x80".decode("latin-1")]).replace(b"\xc2\x80", b"\xff\xff"),
    ],
)
def test_an_invalid_result_is_rejected(raw: bytes) -> None:
    with pytest.raises(Corrupt, match="not a result of Txn"):
        decode_result(Txn, raw)
