"""Sets of strings as types, so that mypy rejects `mode == "stael"`.

A set that stays inside one process is a plain `Literal`. A set that is stored or sent is wrapped in
`OpenEnum`, because msgspec would refuse a whole message for one value that a newer agent has added.
This module has the sets that many layers share; the others are beside their records.
"""

from collections.abc import Collection
from typing import TYPE_CHECKING, Literal, TypeGuard

if TYPE_CHECKING:
    type OpenEnum[Word: str] = Word
else:

    class OpenEnum:
        """`OpenEnum[Literal["a", "b"]]` is that `Literal` for mypy, and `str` for decoders."""

        def __class_getitem__(cls, words):
            return str


def is_one_of[Word: str](text: str, words: Collection[Word]) -> TypeGuard[Word]:
    """Like `text in words`, and tells mypy that the text has the type of the words."""
    return text in words


#: What an ACL rule is about.
Resource = OpenEnum[Literal[
    "acl", "agent", "event", "intention", "key", "keyring", "mesh", "node", "operator", "peering",
    "query", "secret", "service", "session",
]]  # fmt: skip

#: What a request wants to do with a resource. `registry.acl.permissions` explains the last three.
Access = OpenEnum[Literal["read", "list", "write", "write-tree", "read-secret", "read-all"]]

#: What a token may do if no rule matches, and while the token cannot be looked up.
DefaultPolicy = OpenEnum[Literal["allow", "deny"]]
DownPolicy = OpenEnum[Literal["allow", "deny", "extend-cache", "async-cache"]]

#: The consistency mode of a read.
ReadMode = OpenEnum[Literal["default", "stale", "consistent"]]

#: Why a command was refused. `registry.http.responses.errors` has the status of each kind.
RefusalKind = OpenEnum[Literal[
    "invalid", "bad-request", "forbidden", "not-found", "conflict", "too-large", "unavailable",
    "dry-run",
]]  # fmt: skip

#: An operation on a key. Transactions use some of these verbs for the catalog too.
Verb = OpenEnum[Literal[
    "set", "cas", "lock", "unlock", "get", "get-tree", "delete", "delete-cas", "delete-tree",
    "check-index", "check-session", "check-not-exists",
]]  # fmt: skip

#: A status that an agent accepts for a check or a lease. The status of a check in the catalog is a
#: `str`, because `/v1/catalog/register` accepts any text.
KnownStatus = OpenEnum[Literal["passing", "warning", "critical"]]

#: The status with which a check starts; "" if its definition gives none.
InitialStatus = OpenEnum[Literal["", "passing", "warning", "critical"]]

#: The type of a watch. `registry.values.watch_types` has the parameters of each.
WatchKind = OpenEnum[Literal[
    "key", "keyprefix", "services", "nodes", "service", "checks", "event", "connect_roots",
    "connect_leaf", "agent_service", "appconfig", "instances",
]]  # fmt: skip

#: What an entry of the timeline is about.
TimelineKind = OpenEnum[Literal[
    "check", "service", "node", "maintenance", "drain", "weight", "key", "lock", "release",
    "commit", "member", "leader", "acl", "restore", "versions", "note", "upgrade",
]]  # fmt: skip

#: What an `Event` reports to the timeline. The action of a timeline entry is a `str`, because it
#: can also be the status of a check in the catalog.
EventAction = OpenEnum[Literal[
    "created", "changed", "deleted", "purged", "elected", "restored", "finished", "noted",
    # Of drains and weights
    "drained", "undrained", "set", "removed",
    # Of commits
    "refused", "stopped", "overridden", "overtaken",
    # Of releases and rollouts
    "made", "approved", "step", "held", "paused", "resumed", "waiting", "running", "applied",
    "promoted", "untried", "failed", "unconfirmed", "aborted", "rejected", "replaced",
]]  # fmt: skip
