"""Closes the gap between the leader's check of a command and its `apply`.

A contested command needs permissions that depend on the state: replacing a service id needs write
on its current service. Another command may be applied after the check and give that id to a foreign
service. So the leader puts the permissions that it has checked into the log, and `apply` refuses
the command if it needs other permissions by then. The leader then checks it again.

Therefore `authorize` of these commands is part of `apply`: a change of it needs a new tag.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, Union, cast

import msgspec

from registry.acl.permissions import Decision, Permission, Permissions
from registry.errors import Rejected
from registry.state.acl.declarations import servers_only
from registry.state.base import Command, Refused, Transaction
from registry.state.txn import TxnOutcome

OVERTAKEN: Final = Refused("another write changed the same record meanwhile; retry", "conflict")


class CheckedPermissions(Permissions):
    """Passes each question on to `permissions`, and collects the names that may be written."""

    __slots__ = ("_permissions", "writes")

    def __init__(self, permissions: Permissions) -> None:
        super().__init__(accessor=permissions.accessor)
        self._permissions = permissions
        self.writes: set[str] = set()

    @property
    def enforced(self) -> Permissions:
        if (permissions := self._permissions.enforced) is self._permissions:
            return self
        checked = CheckedPermissions(permissions)
        checked.writes = self.writes
        return checked

    def allows(self, resource: str, name: str | bytes, access: str) -> bool:
        allowed = self._permissions.allows(resource, name, access)
        if allowed and resource != "key":  # permissions on keys never depend on the state
            self.writes.add(f"{resource}:{name!s}")
        return allowed

    def would_allow(self, resource: str, name: str | bytes, access: str) -> bool:
        return self._permissions.would_allow(resource, name, access)

    def explain(self, permission: Permission) -> Decision:
        return self._permissions.explain(permission)


class _LoggedPermissions(Permissions):
    __slots__ = ("_writes",)

    def __init__(self, writes: tuple[str, ...]) -> None:
        super().__init__()
        self._writes = frozenset(writes)

    def _decide(self, resource: str, name: str | bytes, access: str) -> tuple[bool, None]:
        return resource == "key" or f"{resource}:{name!s}" in self._writes, None


class Rechecked(Command, tag="rechecked", frozen=True, kw_only=True):
    """Apply `command` if it needs no permissions but `writes`. Returns its result, or
    `OVERTAKEN`."""

    command: Command
    writes: tuple[str, ...]  # such as "service:web"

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
        """This type with the contested ones of `commands` as the type of `command`."""
        contested = tuple(kind for kind in commands if kind.is_contested)
        field = ("command", Union[contested])  # noqa: UP007 - built from a tuple
        tag = cls.__struct_config__.tag
        kind = msgspec.defstruct(
            cls.__name__, [field], bases=(cls,), module=__name__, tag=tag, kw_only=True
        )
        return cast("type[Command]", kind)

    def apply(self, tx: Transaction) -> int | str | TxnOutcome | Refused:
        try:
            self.command.authorize(_LoggedPermissions(self.writes), tx)
        except Rejected:
            return OVERTAKEN
        result: int | str | TxnOutcome | Refused = self.command.apply(tx)
        return result
