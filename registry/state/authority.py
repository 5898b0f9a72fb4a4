"""The certificate authority that signs the certificates of client agents (`auto_encrypt`).

Only its certificate can be queried: its key leaves the servers only in a snapshot.
"""

from typing import override

import msgspec

from registry.state.acl.declarations import any_token, servers_only, unfiltered
from registry.state.base import Command, Query, Transaction
from registry.state.tables import Table
from registry.storage.store import Reader

_KEY = "agents"
_TOPIC = ("authority",)


class AgentAuthority(msgspec.Struct, frozen=True, kw_only=True):
    """The authority's certificate and private key, both as PEM text."""

    certificate: str
    key: str

    @override
    def __repr__(self) -> str:
        return "AgentAuthority(hidden)"


_TABLE: Table[AgentAuthority] = Table("authority", AgentAuthority)
AUTHORITY_KEY = _TABLE.key(_KEY)


def stored_authority(reader: Reader) -> AgentAuthority | None:
    return _TABLE.get(reader, _KEY)


class CreateAuthority(Command[bool], frozen=True, kw_only=True, tag="authority-create"):
    """Store the certificate authority. Returns False if the cluster already has one."""

    authorize = servers_only

    authority: AgentAuthority

    @override
    def apply(self, tx: Transaction) -> bool:
        if _TABLE.get(tx, _KEY) is not None:
            return False
        _TABLE.put(tx, self.authority, _KEY)
        tx.touch(_TOPIC)
        return True


class GetAuthorityCertificate(
    Query[str | None], frozen=True, kw_only=True, tag="authority-certificate"
):
    """The certificate as PEM text, or None if there is no authority yet."""

    waits_for = (_TOPIC,)
    ignores_token = True

    authorize = any_token
    visible = unfiltered

    @override
    def run(self, reader: Reader) -> tuple[int, str | None]:
        # The authority never changes, so a constant index will do. It is 2, because clients see the
        # index 1 while there is no authority.
        authority = stored_authority(reader)
        return (2, authority.certificate) if authority else (0, None)
