"""Closes the gap between the leader's check of a command and its `apply`.

A contested command needs rights that depend on the state: replacing a service id needs write on
its current service. Another command may be applied after the check and give that id to a foreign
service. So the leader puts the rights that it has checked into the log, and `apply` refuses the
command if it needs other rights by then. The leader then checks it again.

Therefore `authorize` of these commands is part of `apply`: a change of it needs a new tag.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, Union, cast

import msgspec

from registry.acl.rights import Decision, Need, Rights
from registry.errors import Rejected
from registry.state.access import servers_only
from registry.state.base import Command, Refused, Transaction
from registry.state.txn import TxnOutcome

OVERTAKEN: Final = Refused("another write changed the same record meanwhile; retry", "conflict")


class CheckedRights(Rights):
    """Passes each question on to `rights`, and collects the names that may be written."""

    __slots__ = ("_rights", "writes")

    def __init__(self, rights: Rights) -> None:
        super().__init__(accessor=rights.accessor)
        self._rights = rights
        self.writes: set[str] = set()

    def allows(self, resource: str, name: str | bytes, access: str) -> bool:
        allowed = self._rights.allows(resource, name, access)
        if allowed and resource != "key":  # rights on keys never depend on the state
            self.writes.add(f"{resource}:{name!s}")
        return allowed

    def explain(self, need: Need) -> Decision:
        return self._rights.explain(need)


class _LoggedRights(Rights):
    __slots__ = ("_writes",)

    def __init__(self, writes: tuple[str, ...]) -> None:
        super().__init__()
        self._writes = frozenset(writes)

    def _decide(self, resource: str, name: str | bytes, access: str) -> tuple[bool, None]:
        return resource == "key" or f"{resource}:{name!s}" in self._writes, None


class Rechecked(Command, tag="rechecked", frozen=True, kw_only=True):
    """Apply `command` if it needs no rights but `writes`. Returns its result, or `OVERTAKEN`."""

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
            self.command.authorize(_LoggedRights(self.writes), tx)
        except Rejected:
            return OVERTAKEN
        result: int | str | TxnOutcome | Refused = self.command.apply(tx)
        return result
