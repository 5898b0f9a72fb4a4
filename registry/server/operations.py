"""The requests to a server under the names that Consul has for them, for metrics and limits."""

from __future__ import annotations

from typing import Final, NamedTuple

from registry.server.rpc import calls
from registry.state import key_listings, kv, locks, operator, prepared, sessions, txn
from registry.state.acl import grants, policies, replicas, tokens
from registry.state.backup import restore
from registry.state.base import Command, Query
from registry.state.catalog import commands as catalog
from registry.state.catalog import coordinates, health, queries
from registry.state.mesh import entries


class Operation(NamedTuple):
    name: str
    is_write: bool


#: Name, timer on the leader, and types. Other commands and queries have the name of their type.
_NAMED: Final[tuple[tuple[str, str, tuple[type, ...]], ...]] = (
    ("KVS.Apply", "kvs.apply", (kv.KvSet, kv.KvCas, locks.KvLock, locks.KvUnlock)),
    ("KVS.Apply", "kvs.apply", (kv.KvDelete, kv.KvDeleteCas, kv.KvDeleteTree)),
    ("Txn.Apply", "txn.apply", (txn.Txn,)),
    ("Catalog.Register", "catalog.register", (catalog.Register,)),
    ("Catalog.Deregister", "catalog.deregister", (catalog.Deregister,)),
    ("Session.Apply", "session.apply", (sessions.SessionCreate, sessions.SessionDestroy)),
    ("Session.Renew", "session.renew", (sessions.SessionRenew,)),
    (
        "PreparedQuery.Apply",
        "prepared-query.apply",
        (prepared.CreateQuery, prepared.UpdateQuery, prepared.DeleteQuery),
    ),
    ("ConfigEntry.Apply", "config_entry.apply", (entries.SetConfigEntry,)),
    ("ConfigEntry.Delete", "config_entry.delete", (entries.DeleteConfigEntry,)),
    ("ACL.TokenSet", "acl.token.upsert", (tokens.CreateToken, tokens.UpdateToken)),
    ("ACL.TokenClone", "acl.token.clone", (tokens.CloneToken,)),
    ("ACL.TokenDelete", "acl.token.delete", (tokens.DeleteToken,)),
    ("ACL.PolicySet", "acl.policy.upsert", (policies.SetPolicy,)),
    ("ACL.PolicyDelete", "acl.policy.delete", (policies.DeletePolicy,)),
    ("ACL.RoleSet", "acl.role.upsert", (policies.SetRole,)),
    ("ACL.RoleDelete", "acl.role.delete", (policies.DeleteRole,)),
    ("Coordinate.Update", "", (coordinates.UpdateCoordinates,)),
    ("KVS.Get", "", (kv.KvGet,)),
    ("KVS.List", "", (key_listings.KvList,)),
    ("KVS.ListKeys", "", (key_listings.KvKeys,)),
    ("Txn.Read", "", (txn.TxnRead,)),
    ("Catalog.ListNodes", "", (queries.ListNodes,)),
    ("Catalog.ListServices", "", (queries.ListServices,)),
    ("Catalog.ServiceNodes", "", (queries.ServiceNodes,)),
    ("Catalog.NodeServices", "", (queries.NodeServices,)),
    ("Health.ServiceNodes", "", (health.ServiceHealth,)),
    ("Health.ServiceChecks", "", (health.ServiceChecks,)),
    ("Health.NodeChecks", "", (health.NodeChecks,)),
    ("Health.ChecksInState", "", (health.ChecksInState,)),
    ("PreparedQuery.Execute", "", (prepared.ExecuteQuery,)),
)
_NAMES: Final = {kind: name for name, _, kinds in _NAMED for kind in kinds}

#: The metric that has the leader's time for each type of command.
TIMERS: Final = {kind: timer for _, timer, kinds in _NAMED for kind in kinds if timer}

#: The calls that count as requests. The others run the cluster, or let an operator repair it.
_CALLS: Final[dict[type, Operation]] = {
    calls.LoginCall: Operation("ACL.Login", is_write=True),
    calls.AclBootstrapCall: Operation("ACL.BootstrapTokens", is_write=True),
    calls.FireCall: Operation("Internal.EventFire", is_write=True),
    calls.FailoverCall: Operation("PreparedQuery.ExecuteRemote", is_write=False),
    calls.DatacentersCall: Operation("Catalog.ListDatacenters", is_write=False),
}

#: Never limited either: the rights of a token, without which no reload could lift a limit;
#: autopilot; restores; and the replication to another datacenter's leader.
_EXEMPT: Final = (
    grants.ResolveToken,
    *(operator.SetAutopilot, operator.GetAutopilot),
    *(restore.StagePiece, restore.DropRestore, restore.SwitchState),
    *(replicas.ListAclVersions, replicas.GetReplicas),
)


def limited_operation(request: object) -> Operation | None:
    """Return what a command, query or call counts as; None if it is never limited."""
    kind = type(request)
    if kind in _EXEMPT or not isinstance(request, Command | Query):
        return _CALLS.get(kind)
    return Operation(_NAMES.get(kind, kind.__name__), isinstance(request, Command))
