"""Random changes to all that lists show, on enough rows for many small pages, and every list."""

import random
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.acl.rules import parse_rules
from registry.features.acl.state.legacy import ListLegacyTokens
from registry.features.acl.state.login import ListAuthMethods, ListBindingRules, ListOidcMethods
from registry.features.acl.state.policies import DeletePolicy, ListPolicies, ListRoles, SetPolicy
from registry.features.acl.state.tokens import CreateToken, DeleteToken, ListTokens
from registry.features.appconfig.store.application_queries import ListApplications
from registry.features.console.state.health import NodeStates, NodeZones, ServiceStates
from registry.features.dns.names_below import HasNamesBelow
from registry.features.mesh.entries import ListConfigEntries
from registry.features.queries.state import ListQueries
from registry.features.steering.state import ReadDrains, ReadWeights
from registry.state.acl.replicas import ListAclVersions
from registry.state.acl.tables import POLICIES
from registry.state.base import Command, Query
from registry.state.catalog.addresses import FindAddress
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
from registry.state.catalog.queries import ListInstances, ListNodes, ListServices, ServiceNodes
from registry.state.catalog.summaries import SumUpServices
from registry.state.key_listings import KvKeys, KvList
from registry.state.kv import KvDelete, KvDeleteTree, KvSet
from registry.state.sessions import (
    SESSIONS,
    SessionCreate,
    SessionDestroy,
    SessionList,
    SessionsOfNode,
)
from registry.storage.store import Reader
from registry.values.acl import AclLink, Policy, Token
from registry.values.catalog import FAIL_OPEN_KEY, Check, Service
from registry.values.coordinates import Coordinate
from support.access.guarded import rules

NODES = [*(f"h{number:02}" for number in range(14)), "H03", "h\0", "a.eu", "b.a.EU"]
SERVICES = ["web", "web", "web", "Web", "db", "s1", "s2"]
MINUTE_NS = 60 * 10**9

#: The rules of tokens that see all, nothing, and different parts.
RULES = [
    rules(node=":read", service=":read", key=":read", session=":read", acl="write"),
    rules(node=":read", service="web:read", key="a/:read", session="h0:read", acl="read"),
    rules(node="h0:read a:read", service=":read db:deny", key=":read a/b:deny", acl="read"),
    rules(node=":read h1:deny", service=":write", key="a/c:read =b/a:read", acl="read"),
    rules(acl="read"),
]
PERMISSIONS = [ALL_PERMISSIONS, *(Permissions(parse_rules(each, "p")) for each in RULES)]


#: The lists that only `RandomCommands` changes.
LISTS_OF_FEATURES: list[Query] = [
    ListApplications(),
    ListQueries(),
    ListConfigEntries(kind="service-defaults"),
    ReadDrains(),
    ReadDrains(service="Web"),
    ReadWeights(),
]


def every_list(now_ms: int) -> list[Query]:
    choices = [{}, {"node_meta": {"rack": "1"}}, {"near": "h02"}]
    of_instances = [*choices, {"tags": ("V1",)}, {"connect": True}]
    return [
        *(KvList(prefix=it) for it in (b"", b"a/", b"a/b", b"none")),
        *(KvKeys(prefix=it, separator=cut) for it in (b"", b"a/", b"b") for cut in (b"", b"/")),
        *(kind(name="Web", **it) for kind in (ServiceHealth, ServiceNodes) for it in of_instances),
        ServiceHealth(name="web", passing_only=True),
        ServiceHealth(name="db", passing_only=True),
        *(AllHealth(**it) for it in ({}, {"passing_only": True}, {"names": ("web", "s1")})),
        *(ListNodes(**it) for it in choices),
        *(kind(**it) for kind in (ListServices, ListInstances) for it in choices[:2]),
        *(ChecksInState(state=state, **it) for state in ("any", "critical") for it in choices),
        *(ServiceChecks(name="web", **it) for it in choices),
        NodeChecks(node="h03"),
        *(NodeHealth(node=it) for it in ("", "h03")),
        *(SumUpServices(name=it) for it in ("", "web", "db")),
        *(kind(now_ms=now_ms) for kind in (ServiceStates, NodeStates)),
        NodeZones(),
        ListCoordinates(),
        SessionList(),
        SessionsOfNode(node="h01"),
        *(ListTokens(at_ms=now_ms + later * 60_000) for later in (0, 2, 4, 30)),
        ListTokens(at_ms=now_ms, auth_method="a"),
        *(kind() for kind in (ListLegacyTokens, ListPolicies, ListRoles, ListBindingRules)),
        *(kind() for kind in (ListAuthMethods, ListOidcMethods, ListAclVersions)),
        *(FindAddress(address=it) for it in ("10.0.0.1", "::ffff:10.0.1.2", "db.example.com")),
        *(HasNamesBelow(kind="node", name=it) for it in ("eu", "A.eu", "u")),
        *(HasNamesBelow(kind="address", name=f"{it}.0.10.in-addr.arpa") for it in (1, 7)),
    ]


def any_change(rng: random.Random, reader: Reader) -> Command:
    """Return a command without ids and time. `reader` has the state to which it will be applied."""
    node = rng.choice(NODES)
    key = "/".join(rng.choices("abc", k=rng.choice((2, 3, 4)))).encode()
    accessor = f"acce5502-0000-4000-8000-{rng.randrange(20):012}"
    name = f"shown-{rng.randrange(4)}"
    policy = POLICIES.named(reader, f"shown-{rng.randrange(4)}")
    links = (AclLink(policy.id),) if policy else ()
    sessions = [each.id for each in SESSIONS.scan(reader)] or ["none"]
    place = NodeCoordinate(node=node, coord=Coordinate(vec=(rng.random(),) + (0.0,) * 7))
    lifetime_ns = rng.choice((0, MINUTE_NS, 3 * MINUTE_NS, 5 * MINUTE_NS))
    changes = {
        14: _registration(rng, node),
        3: Deregister(node=node, service_id=rng.choice(("", "i0", "i1", "i2"))),
        8: KvSet(key=key, value=rng.randbytes(rng.randrange(20))),
        2: KvDelete(key=key),
        0.2: KvDeleteTree(prefix=key[: rng.randrange(1, 4)]),
        2.5: SessionCreate(node=rng.choice(("h01", node))),
        1: SessionDestroy(id=rng.choice(sessions)),
        1.5: UpdateCoordinates(updates=(place,)),
        4: CreateToken(token=Token(accessor_id=accessor, policies=links), ttl_ns=lifetime_ns),
        1.2: DeleteToken(accessor=accessor),
        1.8: SetPolicy(policy=Policy(id=rng.choice(("", policy.id if policy else "")), name=name)),
        0.3: DeletePolicy(id=policy.id if policy else accessor),
    }
    return rng.choices(list(changes.values()), list(changes))[0]


def _registration(rng: random.Random, node: str) -> Register:
    proxy = rng.choice([None] * 7 + [{"DestinationServiceName": "web"}])
    service = Service(
        id=f"i{rng.randrange(3)}",
        name="web-proxy" if proxy else rng.choice(SERVICES),
        kind="connect-proxy" if proxy else "",
        proxy=proxy,
        port=rng.randrange(1, 3),
        address=rng.choice(("", "", "10.0.1.2", "db.example.com")),
        tags=rng.choice((None, ("v1",), ("v1", "<v2>"))),
        meta=rng.choice((None, {FAIL_OPEN_KEY: "90%"})),
    )
    status = rng.choice(("passing", "passing", "warning", "critical"))
    owner = rng.choice(("", service.id, service.id, service.id))
    check = Check(check_id=f"of-{owner}", status=status, service_id=owner, output="said")
    return Register(
        node=node,
        address=rng.choice(("10.0.0.1", "10.0.0.2", "2001:db8::1")),
        node_meta={"rack": rng.choice("12")},
        skip_node_update=rng.random() < 0.7,
        service=service if owner or rng.random() < 0.3 else None,
        checks=(check,),
    )


@contextmanager
def small_pages() -> Iterator[pytest.MonkeyPatch]:
    """A page has two or three rows, and each list is sent in pages."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("registry.state.lists.sources.USUAL_BYTES", 1800)
        patch.setattr("registry.state.lists.sources._FIRST_ROWS", 2)
        patch.setattr("registry.state.lists.sources._SKIP_AFTER", 1)
        patch.setattr("registry.state.lists.sources.Source.rows_max", 6)
        patch.setattr("registry.state.key_listings._Names.rows_max", 6)
        patch.setattr("registry.state.key_listings._Directory.rows_max", 2)
        patch.setattr("registry.server.endpoint.INLINE_BYTES_MAX", 300)
        patch.setattr("registry.http.responses.long_responses._JOINED_BYTES_MAX", 0)
        yield patch
