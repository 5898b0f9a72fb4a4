"""The certificate authority with which the servers sign for client agents (`auto_encrypt`).

There is no query for it: its key leaves the servers only in a snapshot.
"""

from __future__ import annotations

from typing import ClassVar

import msgspec

from registry.state.access import servers_only
from registry.state.base import Command, Transaction
from registry.state.tables import Table
from registry.storage.store import Reader

_KEY = "agents"


class AgentAuthority(msgspec.Struct, frozen=True, kw_only=True):
    """Both fields are PEM text."""

    certificate: str
    key: str

    def __repr__(self) -> str:
        return "AgentAuthority(hidden)"


_TABLE: Table[AgentAuthority] = Table("authority", AgentAuthority)


def stored_authority(reader: Reader) -> AgentAuthority | None:
    return _TABLE.get(reader, _KEY)


class CreateAuthority(Command, frozen=True, kw_only=True, tag="authority-create"):
    """Store the authority. Returns False if there is one already."""

    level: ClassVar[int] = 4
    authorize = servers_only

    authority: AgentAuthority

    def apply(self, tx: Transaction) -> bool:
        if _TABLE.get(tx, _KEY) is not None:
            return False
        _TABLE.put(tx, self.authority, _KEY)
        return True
