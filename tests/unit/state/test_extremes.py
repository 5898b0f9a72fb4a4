"""Runs every command and query with extreme values, as a hostile client can send them."""

import time
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from registry.errors import OutOfRange, RegistryError
from registry.features.console.state.overview import LockWaits
from registry.features.mesh.entries import ListConfigEntries
from registry.features.queries.state import ExplainQuery, ListQueries
from registry.raft.messages import Entry, EntryKind
from registry.server.skipped_entries import log_failure
from registry.state.base import Command, Query
from registry.state.catalog.coordinates import ListCoordinates
from registry.state.catalog.health import AllHealth, ChecksInState, NodeHealth
from registry.state.catalog.queries import ListNodes, ListServices, ServiceNodes
from registry.state.key_listings import KvKeys, KvList
from registry.state.kv import KvSet
from registry.state.level import FEATURE_LEVEL, RaiseLevel
from registry.state.machine import (
    SCHEMA,
    StateMachine,
    decode_command,
    decode_query,
    encode_command,
    encode_query,
)
from registry.state.operator import GetAutopilot
from registry.state.recent_queries import ChangedAfter
from registry.state.results import decode_result, encode_result
from registry.state.sessions import SessionList, SessionsWithTtl
from registry.storage.memory import MemoryStore
from support.agents.state import START_MS, checksum
from support.inputs.extremes import extreme, some_state
from support.runs.campaign import assert_in_time

#: Queries that together read the whole state.
EVERYTHING: tuple[Query, ...] = (
    ListNodes(near="n1"),
    ListServices(),
    ServiceNodes(name="web", connect=True),
    AllHealth(),
    ChecksInState(state="any"),
    NodeHealth(),
    KvList(),
    KvKeys(separator=b"/"),
    SessionList(),
    SessionsWithTtl(),
    ListQueries(),
    ListCoordinates(),
    GetAutopilot(),
    *(
        ListConfigEntries(kind=kind)
        for kind in ("service-router", "ingress-gateway", "proxy-defaults", "")
    ),
)

#: Queries whose answers are in the memory of a server, not in the store.
NOT_IN_THE_STORE: set[type[Query]] = {ChangedAfter, LockWaits}

_encode = msgspec.msgpack.Encoder().encode


def answer(machine: StateMachine, query: Query) -> Any:
    """The answer as another server decodes it."""
    query.topics(machine.reader)
    _, value = query.run(machine.reader)
    return decode_result(type(query), encode_result(value))


def as_received(sent: Command) -> Command:
    """The command after the server has decoded and stamped it."""
    return decode_command(_encode(sent)).stamped(START_MS)


def at_known_level(command: Command) -> Command:
    """A server stops at a level that its version does not support (`test_failures.py`)."""
    if isinstance(command, RaiseLevel):
        return msgspec.structs.replace(command, to=min(command.to, FEATURE_LEVEL))
    return command


COMMANDS = st.one_of(*map(extreme, SCHEMA.commands)).map(at_known_level)
LOG = st.lists(COMMANDS, min_size=1, max_size=12)


@settings(max_examples=150)
@given(LOG)
def test_the_state_stays_readable_after_extreme_commands(commands: list[Command]) -> None:
    replica = some_state()
    for sent in commands:
        command = as_received(sent)
        try:
            encode_command(command)
        except OutOfRange:
            continue
        result = replica.apply(command)
        # The leader adds `Rechecked`, so the sender decodes the result of the inner command.
        decode_result(type(getattr(command, "command", command)), encode_result(result))
    for query in EVERYTHING:
        answer(replica.machine, query)


@settings(max_examples=100)
@given(LOG, st.integers(1, 5))
def test_any_log_gives_the_same_state_on_all_servers(commands: list[Command], group: int) -> None:
    """An older version may have accepted values that the current bounds reject."""
    one = some_state()
    added = [
        Entry(index, 1, EntryKind.COMMAND, _encode(command))
        for index, command in enumerate(commands, one.index + 1)
    ]
    expected = one.machine.apply(added)
    store = MemoryStore()
    StateMachine(store, report=log_failure).apply(one.log)
    results: list[Any] = []
    for at in range(0, len(added), group):
        # The server restarts after each batch.
        results += StateMachine(store, report=log_failure).apply(added[at : at + group])
    assert _encode(results) == _encode(expected)  # compared as bytes, because NaN != NaN
    restarted = StateMachine(store, report=log_failure)
    assert restarted.applied_index == added[-1].index
    assert checksum(store) == one.checksum()


@pytest.fixture(scope="module")
def filled() -> StateMachine:
    return some_state().machine


@settings(max_examples=300)
@given(query=st.one_of(*(extreme(kind) for kind in SCHEMA.queries if kind not in NOT_IN_THE_STORE)))
def test_every_query_returns_quickly(filled: StateMachine, query: Query) -> None:
    began = time.process_time()
    try:
        answer(filled, decode_query(encode_query(query)))
    except RegistryError as error:
        assert isinstance(error, OutOfRange)  # noqa: PT017 - an error is not required
    assert_in_time(time.process_time() - began, 0.5, "the query")


@pytest.mark.parametrize(
    "query",
    [
        pytest.param(ExplainQuery(name="w" * 1_000_000), id="template"),
        pytest.param(KvList(prefix=b"a/" * 500_000), id="prefix"),
    ],
)
def test_a_long_name_takes_linear_time(query: Query) -> None:
    """An HTTP request can contain a name of a megabyte. Such a request once took minutes."""
    replica = some_state()
    replica.apply(KvSet(key=b"a/" * 500_000 + b"z"))
    began = time.process_time()
    answer(replica.machine, query)
    assert_in_time(time.process_time() - began, 0.5, "the query")
