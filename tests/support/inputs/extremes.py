"""Generate commands and queries with extreme values from their type annotations.

Any client of the server port can send such values. Names and ids often match a small state that a
test creates first, so that many commands find existing objects.
"""

import functools
import math
import typing
from enum import Enum
from types import UnionType
from typing import Annotated, Any, Literal, Union

import msgspec
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from registry.features.queries.definitions import PreparedQuery, ServiceQuery, Template
from registry.features.queries.state import CreateQuery
from registry.state.catalog.commands import Register
from registry.state.kv import KvDeleteTree, KvSet
from registry.state.sessions import SessionCreate
from registry.values.catalog import Check, Service
from support.agents.state import Replica

NODES = ("n1", "n2")
SERVICES = ("web", "api")
CHECKS = ("c1", "c2")
KEYS = (b"a", b"a/b")

_NAMES = (*NODES, *SERVICES, *CHECKS)
_VERBS = (
    "set", "cas", "lock", "unlock", "delete", "delete-tree", "delete-cas", "get", "get-tree",
    "check-index", "check-session", "check-not-exists", "ttl", "release", "passing", "critical",
    "any", "connect-proxy", "ingress-gateway", "terminating-gateway", "service-router",
    "service-splitter", "service-resolver", "proxy-defaults", "global", "name_prefix_match",
)  # fmt: skip
_ODD = (
    "", "\0", "a\0\0b", "\0\1", "x" * 5000, "\u0130", "\uffff", "${match(1)}", "${", "(a+)+$", "*",
    "9" * 50 + "h", "-1s", "::", "00000000-0000-0000-0000-000000000001", "_agent",
)  # fmt: skip
_MEMBERS = (
    "Name", "Service", "Services", "Listeners", "Port", "Protocol", "Hosts", "Redirect", "Failover",
    "Datacenters", "Splits", "Weight", "Routes", "Destination", "DestinationServiceName", "Paths",
    "Upstreams", "DestinationType", "LocalBindPort", "Expose", "Native", "Subsets", "Config", "*",
)  # fmt: skip
_INTEGERS = (0, 1, -1, 2, 7, 65536, 1 << 31, (1 << 63) - 1, 1 << 63, (1 << 64) - 1, -(1 << 63))
_FLOATS = (0.0, -0.0, 1.5, 1.7e308, 5e-324, math.inf, -math.inf, math.nan)

_text = st.sampled_from(_NAMES) | st.sampled_from(_VERBS) | st.sampled_from(_ODD)
_integer = st.sampled_from(_INTEGERS) | st.integers(0, 20)
_float = st.sampled_from(_FLOATS)
_shapeless = st.recursive(
    st.none() | st.booleans() | _integer | _float | _text,
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(_MEMBERS), inner, max_size=4)
    ),
    max_leaves=8,
)
_PLAIN: dict[Any, st.SearchStrategy[Any]] = {
    Any: _shapeless,
    int: _integer,
    float: _float,
    str: _text,
    bool: st.booleans(),
    bytes: st.sampled_from((*KEYS, b"", b"\0", b"\xff", b"x" * 5000)),
    type(None): st.none(),
    msgspec.UnsetType: st.just(msgspec.UNSET),
}


@functools.cache
def extreme(kind: Any) -> st.SearchStrategy[Any]:
    """Return a strategy for values of a type. It ignores the limits in the annotation."""
    if kind in _PLAIN:
        return _PLAIN[kind]
    origin = typing.get_origin(kind)
    arguments = typing.get_args(kind)
    if origin is Annotated:
        return extreme(arguments[0])
    if origin is Literal:
        return st.sampled_from(arguments)
    if origin in (Union, UnionType):
        return st.one_of(*map(extreme, arguments))
    if origin is tuple and arguments[-1] is ...:
        return st.lists(extreme(arguments[0]), max_size=3).map(tuple)
    if origin is tuple:
        return st.tuples(*map(extreme, arguments))
    if origin is list:
        return st.lists(extreme(arguments[0]), max_size=3)
    if origin is dict:
        return st.dictionaries(*map(extreme, arguments), max_size=3)
    if issubclass(kind, Enum):
        return st.sampled_from(kind)
    return _struct(kind)


def _struct(kind: type[msgspec.Struct]) -> st.SearchStrategy[Any]:
    hints = typing.get_type_hints(kind, include_extras=True)
    fields = msgspec.structs.fields(kind)
    required = {field.name: extreme(hints[field.name]) for field in fields if field.required}
    optional = {field.name: extreme(hints[field.name]) for field in fields if not field.required}
    given = st.fixed_dictionaries(required, optional=optional)
    return given.map(lambda values: kind(**values))


def some_state() -> Replica:
    """Return a replica with nodes, services, checks, keys, a session and a prepared query."""
    replica = Replica()
    checks = tuple(Check(check_id=name, name=name, status="passing") for name in CHECKS)
    for node in NODES:
        for name in SERVICES:
            service = Service(id=name, name=name, tags=("a",))
            replica.apply(Register(node=node, address="1.1.1.1", service=service, checks=checks))
    replica.apply(SessionCreate(node=NODES[0], ttl="10s", ttl_ns=10**10, node_checks=(CHECKS[0],)))
    replica.apply_all([KvSet(key=key, value=b"v") for key in KEYS])
    replica.apply(KvDeleteTree(prefix=KEYS[1]))
    template = Template(type="name_prefix_match")
    wanted = ServiceQuery(service="${name.full}")
    replica.apply(CreateQuery(query=PreparedQuery(name="w", template=template, service=wanted)))
    return replica


def drawn[T](strategy: st.SearchStrategy[T], count: int) -> list[T]:
    """Return about `count` generated values, for tests that cannot run once per value."""
    found: list[T] = []

    @settings(max_examples=count, phases=[Phase.generate], suppress_health_check=list(HealthCheck))
    @given(strategy)
    def collect(value: T) -> None:
        found.append(value)

    collect()
    return found
