"""A command with a value that is out of bounds cannot be proposed."""

import math
from typing import Any

import pytest

from registry.errors import OutOfRange
from registry.features.mesh.entries import SetConfigEntry
from registry.state.base import Command
from registry.state.bounds import NESTING_MAX
from registry.state.catalog.commands import Register
from registry.state.catalog.coordinates import NodeCoordinate, UpdateCoordinates
from registry.state.changes import Cursor
from registry.state.kv import KvCas, KvSet
from registry.state.machine import decode_command, encode_command
from registry.state.sessions import SessionCreate
from registry.state.sinks import AdvanceSink
from registry.state.txn import KvOperation, NodeOperation, Txn
from registry.values.catalog import Node, Service
from registry.values.coordinates import Coordinate


def nested(depth: int) -> dict[str, Any]:
    """Objects nested `depth` levels deep."""
    value: dict[str, Any] = {}
    for _ in range(depth - 1):
        value = {"a": value}
    return value


def placed(*vec: float) -> UpdateCoordinates:
    return UpdateCoordinates(updates=(NodeCoordinate(node="n", coord=Coordinate(vec=vec)),))


@pytest.mark.parametrize(
    ("command", "where"),
    [
        pytest.param(KvSet(key=b"a", flags=-1), r"\$.flags", id="flags"),
        pytest.param(KvSet(key=b"a", flags=1 << 64), "cannot be stored", id="flags over 64 bits"),
        pytest.param(KvSet(key=b"a", now_ms=(1 << 62) + 1), r"\$.now_ms", id="time"),
        pytest.param(KvCas(key=b"a", index=-1), r"\$.index", id="index"),
        pytest.param(SessionCreate(node="n", ttl_ns=1 << 63), r"\$.ttl_ns", id="ttl"),
        pytest.param(SessionCreate(node="\udcff"), "cannot be stored", id="no text"),
        pytest.param(AdvanceSink(name="s", cursor=Cursor(1, 1 << 32)), "cursor", id="cursor"),
        pytest.param(placed(math.nan), "vec", id="no number"),
        pytest.param(placed(-math.inf), "vec", id="infinite"),
        pytest.param(
            Txn(operations=(KvOperation(verb="get", key=b"a"),) * 129), "<= 128", id="operations"
        ),
        pytest.param(
            Txn(operations=(KvOperation(verb="set", key=b"a", flags=-1),)), "flags", id="operation"
        ),
        pytest.param(
            Txn(operations=(NodeOperation(verb="cas", node=Node(node="n", modify_index=-1)),)),
            "modify_index",
            id="record in an operation",
        ),
        pytest.param(
            SetConfigEntry(kind="k", name="n", settings=nested(NESTING_MAX + 2)),
            "Nested more than 100 deep",
            id="nesting",
        ),
        pytest.param(
            Register(node="n", service=Service(name="s", proxy=nested(5000))),
            "cannot be stored|Nested more than 100 deep",  # a newer Python can recurse that deep
            id="depth",
        ),
    ],
)
def test_a_value_out_of_range_is_rejected(command: Command, where: str) -> None:
    with pytest.raises(OutOfRange, match=where):
        encode_command(command)


@pytest.mark.parametrize(
    "command",
    [
        pytest.param(KvSet(key=b"a", flags=(1 << 64) - 1), id="flags"),
        pytest.param(KvCas(key=b"a", index=(1 << 64) - 1), id="index"),
        pytest.param(SessionCreate(node="n", lock_delay_ns=-(1 << 63)), id="negative"),
        pytest.param(placed(1.7976931348623157e308), id="float"),
        pytest.param(
            SetConfigEntry(kind="k", name="n", settings=nested(NESTING_MAX + 1)), id="nesting"
        ),
    ],
)
def test_the_highest_valid_values_are_accepted(command: Command) -> None:
    assert decode_command(encode_command(command)) == command
