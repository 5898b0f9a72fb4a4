"""A state in which a narrow token may read a few rows, among any number of hidden rows.

The hidden rows lie wherever a query could meet them: as instances of the token's service on other
nodes, as other services on its node, as keys beside its key, and as records of their own.
"""

import uuid
from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from registry.features.acl.state.auth_methods import AclAuthMethod, BindingRule
from registry.features.acl.state.login import SetAuthMethod, SetBindingRule
from registry.features.acl.state.policies import SetPolicy, SetRole
from registry.features.acl.state.tokens import CreateToken
from registry.features.appconfig.store.branch_heads import RecordCommit
from registry.features.appconfig.tables.commits import Commit
from registry.features.kv.versions.commands import SetVersioning, TidyVersions
from registry.features.kv.versions.storage import Limits
from registry.features.leases.state import RegisterLease
from registry.features.mesh.entries import SetConfigEntry
from registry.features.queries.definitions import PreparedQuery, ServiceQuery, Template
from registry.features.queries.state import CreateQuery
from registry.features.steering.state import SetDrain, SetWeight
from registry.state.acl.setup import SetUpAcl
from registry.state.base import Command, Refused
from registry.state.catalog.commands import Register
from registry.state.catalog.coordinates import NodeCoordinate, UpdateCoordinates
from registry.state.kv import KvDelete, KvSet
from registry.state.lock_commands import KvLock
from registry.state.sessions import SessionCreate
from registry.storage.store import Store
from registry.values.acl import AclRole, Policy, Token
from registry.values.catalog import FAIL_OPEN_KEY, Check, CheckSpec, Service
from registry.values.coordinates import Coordinate
from registry.values.leases import Lease
from registry.values.steering import Target
from support.access.guarded import rules
from support.agents.state import Replica, newest_replica
from support.inputs.families import family_commands
from support.inputs.releases import release_of, report_of

ADDRESS = "10.0.0.1"
RACK = {"rack": "1"}
COMMIT = "c0ffee"

#: The narrow token reads the node `mine`, the service and the application `web`, and one key.
NARROW = rules(
    node="=mine:read",
    service="=web:read",
    session="=mine:read",
    query="=web:read",
    key="config/web/:read =config/shared/mine:read",
)

_TEXT = "x" * 200
_PROXY = {"DestinationServiceName": "web"}
_TEMPLATE = Template(type="name_prefix_match")
_EXTERNAL = Check(check_id="a", status="passing", definition=CheckSpec(http="http://a:b@db/"))


def hidden_state(store: Store, size: int) -> tuple[Replica, str]:
    """Return a state with `size` hidden rows of each kind, and a session that holds many locks."""
    replica = newest_replica(store)
    _apply(replica, [SetUpAcl(), TidyVersions(), SetVersioning(limits=Limits()), *_readable()])
    (session,) = _apply(replica, [SessionCreate(node="mine", node_checks=())])
    for number in range(size):
        _apply(replica, list(_hidden(number, session.id)))
    return replica, session.id


def hidden_name(number: int) -> str:
    """A name that is long enough to show in the memory of a read that keeps nothing else."""
    return f"h{number:05}-{'x' * 40}"


def _apply(replica: Replica, commands: list[Command]) -> list[Any]:
    results = replica.apply_all(commands)
    assert not (refused := {each for each in results if isinstance(each, Refused)}), refused
    return results


def _instance(node: str, name: str, status: str = "passing", **fields: Any) -> Register:
    meta = {"text": _TEXT, FAIL_OPEN_KEY: "50%"}
    service = Service(id=name, name=name, port=80, tags=("v1",), meta=meta, **fields)
    check = Check(check_id=name, service_id=name, status=status, output=_TEXT)
    return Register(node=node, address=ADDRESS, node_meta=RACK, service=service, checks=(check,))


def _coordinate(node: str) -> UpdateCoordinates:
    return UpdateCoordinates(updates=(NodeCoordinate(node=node, coord=Coordinate()),))


def _readable() -> Iterator[Command]:
    # The instance fails, so a read must look at all the others to see whether it fails open.
    yield from (_instance("mine", "web", status) for status in ("passing", "critical"))
    yield _coordinate("mine")
    yield KvSet(key=b"config/shared/mine", value=b"1")
    yield CreateQuery(query=PreparedQuery(name="web", service=ServiceQuery(service="web")))
    yield release_of({"web": {"a": 1}}, repository="web")
    yield RecordCommit(commit=Commit(repository="other", id=COMMIT, head=1))


def _hidden(number: int, session: str) -> Iterator[Command]:
    name = hidden_name(number)
    key = f"config/shared/{name}".encode()
    yield _instance(name, "web")
    yield _instance(name, "other")
    yield _instance("mine", name)
    yield _instance("crowded", name)
    yield _instance(name, f"{name}.proxy", kind="connect-proxy", proxy=_PROXY)
    yield Register(
        node=name,
        id=str(uuid.UUID(int=number + 1)),
        address=ADDRESS,
        node_meta=RACK,
        checks=(_EXTERNAL,),
    )
    yield _coordinate(name)
    yield RegisterLease(lease=Lease(service=Service(name=name, address=ADDRESS), ttl_ms=1000))
    yield SetDrain(target=Target(name), force=True, ttl_ms=1000)
    yield SetWeight(target=Target(name), weight=5)
    yield SetConfigEntry(kind="service-defaults", name=name, settings={"Protocol": "http"})
    template = PreparedQuery(name=name, service=ServiceQuery(service=name), template=_TEMPLATE)
    yield CreateQuery(query=replace(template, session=session))
    yield SessionCreate(node="crowded", node_checks=(), ttl="9s", ttl_ns=9 * 10**9)
    yield KvLock(key=key, value=_TEXT.encode(), session=session)
    yield from (KvSet(key=key + b"/gone"), KvDelete(key=key + b"/gone"))
    yield from family_commands(name)
    yield release_of({name: {"a": number}}, repository=name, commit=COMMIT)
    yield report_of("web", name, "web")
    yield SetPolicy(policy=Policy(name=name))
    yield SetRole(role=AclRole(name=name))
    yield CreateToken(token=Token(), ttl_ns=3600 * 10**9)
    yield SetAuthMethod(method=AclAuthMethod(name=name, type="jwt"))
    yield SetBindingRule(rule=BindingRule(auth_method=name, bind_type="role", bind_name=name))
