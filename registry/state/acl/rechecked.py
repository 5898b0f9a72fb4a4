"""Checks a command's permissions again when it is applied, in case the state changed meanwhile.

Some commands (`is_contested`) need permissions that depend on the state. For example, replacing an
instance needs write on the service that has its id now. Between the leader's check and `apply`,
another command may give that id to a different service.

So the leader writes the permissions that it checked into the log entry. If the command needs any
others by the time it is applied, `apply` refuses it and the leader checks it again. This makes
`authorize` part of `apply`: changing it needs a new command tag.
"""

from collections.abc import Iterable
from typing import Any, Final, Union, cast, override

import msgspec

from registry.acl.permissions import Decision, Permission, Permissions
from registry.enums import Access, Resource
from registry.errors import Rejected
from registry.state.acl.declarations import servers_only
from registry.state.base import Command, Refused, Transaction
from registry.state.txn import TxnOutcome

OVERTAKEN: Final = Refused("another write changed the same record meanwhile; retry", "conflict")


class CheckedPermissions(Permissions):
    """Wraps `permissions` and records which checks succeeded.

    Each is added to `writes` as a text such as "service:web", except the checks on KV keys.
    """

    __slots__ = ("_accesses", "_permissions", "writes")

    def __init__(self, permissions: Permissions) -> None:
        # Each write passes here, so this builds no tables of rules. `permissions` answers instead.
        self.accessor = permissions.accessor
        self._permissions = permissions
        self._accesses: set[Access] = set()
        self.writes: set[str] = set()

    @property
    def has_allowed_a_write(self) -> bool:
        return "write" in self._accesses or "write-tree" in self._accesses

    @property
    @override
    def enforced(self) -> Permissions:
        if (permissions := self._permissions.enforced) is self._permissions:
            return self
        checked = CheckedPermissions(permissions)
        checked.writes = self.writes
        checked._accesses = self._accesses
        return checked

    @override
    def allows(self, resource: Resource, name: str | bytes, access: Access) -> bool:
        if not self._permissions.allows(resource, name, access):
            return False
        self._accesses.add(access)
        if resource != "key":  # permissions on keys never depend on the state
            self.writes.add(f"{resource}:{name!s}")
        return True

    @override
    def allows_all(self, resource: Resource, access: Access, prefix: bytes = b"") -> bool:
        return self._permissions.allows_all(resource, access, prefix)

    @override
    def hides_some(self, resource: Resource, prefix: bytes = b"") -> bool:
        return self._permissions.hides_some(resource, prefix)

    @override
    def hides_all(self, resource: Resource, prefix: bytes = b"") -> bool:
        return self._permissions.hides_all(resource, prefix)

    @override
    def would_allow(self, resource: Resource, name: str | bytes, access: Access) -> bool:
        return self._permissions.would_allow(resource, name, access)

    @override
    def explain(self, permission: Permission) -> Decision:
        return self._permissions.explain(permission)


class _LoggedPermissions(Permissions):
    __slots__ = ("_writes",)

    def __init__(self, writes: tuple[str, ...]) -> None:
        super().__init__()
        self._writes = frozenset(writes)

    @override
    def _decide(self, resource: Resource, name: str | bytes, access: Access) -> tuple[bool, None]:
        return resource == "key" or f"{resource}:{name!s}" in self._writes, None


class Rechecked(Command[int | str | TxnOutcome], tag="rechecked", frozen=True, kw_only=True):
    """Apply `command`, or return `OVERTAKEN` if it now needs permissions beyond `writes`."""

    command: Command[int | str | TxnOutcome]
    writes: tuple[str, ...]  # the permissions that the leader checked, such as "service:web"

    authorize = servers_only

    @classmethod
    def around(cls, stamped: Any, writes: set[str]) -> Rechecked:
        return cls(
            command=msgspec.structs.replace(stamped, origin=None),
            writes=tuple(sorted(writes)),
            now_ms=stamped.now_ms,
            origin=stamped.origin,
        )

    @classmethod
    def for_decoding(cls, commands: Iterable[type[Command]]) -> type[Command]:
        """Build a subclass for decoding, whose `command` is typed as a union of concrete classes.

        The union has those of `commands` that set `is_contested`.
        """
        contested = tuple(kind for kind in commands if kind.is_contested)
        field = ("command", Union[contested])  # noqa: UP007 - built from a tuple
        tag = cls.__struct_config__.tag
        kind = msgspec.defstruct(
            cls.__name__, [field], bases=(cls,), module=__name__, tag=tag, kw_only=True
        )
        return cast("type[Command]", kind)

    @override
    def apply(self, tx: Transaction) -> int | str | TxnOutcome | Refused:
        try:
            self.command.authorize(_LoggedPermissions(self.writes), tx)
        except Rejected:
            return OVERTAKEN
        return self.command.apply(tx)
