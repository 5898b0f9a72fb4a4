"""Queries and commands that copy policies, roles and global tokens between datacenters.

`registry.server.acl.replication` runs the queries in the primary datacenter, and the commands in
the secondary datacenter.
"""

from collections.abc import Iterator
from itertools import chain
from typing import Any, Literal, override

import msgspec

from registry.acl.permissions import Permissions
from registry.state.acl.setup import close_bootstrap
from registry.state.acl.tables import (
    POLICIES,
    ROLES,
    RULES_INDEX,
    TOKENS,
    TOKENS_INDEX,
    AclQuery,
    InternalAclCommand,
    acl_index,
    content_hash,
    find_token,
    remove_token,
    save_token,
    token_with_secret,
)
from registry.state.base import Transaction, max_index
from registry.state.lists.kept import pieces_of
from registry.state.lists.pages import Pages, page_decoder
from registry.state.lists.query import PagedList, shared_pages
from registry.state.lists.sources import Converted
from registry.state.tables import Table
from registry.storage.store import Reader
from registry.values.acl import AclRole, Policy, Token

ReplicaKind = Literal["policy", "role", "token"]


class AclVersion(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The id of a policy, role or token, and the hash of its content."""

    kind: ReplicaKind
    id: str
    hash: bytes


class Replicas(msgspec.Struct, frozen=True, omit_defaults=True):
    policies: tuple[Policy, ...] = ()
    roles: tuple[AclRole, ...] = ()
    tokens: tuple[Token, ...] = ()


class ListAclVersions(
    AclQuery[list[AclVersion]], PagedList[AclVersion], tag="acl-versions", frozen=True, kw_only=True
):
    """The id and hash of each policy and role, and with `with_tokens` of each global token."""

    with_tokens: bool = False

    is_rate_limited = False

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate("acl", "", "write" if self.with_tokens else "read")

    @override
    def pages_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Pages[AclVersion]]:
        tables: list[Table[Any]] = [POLICIES, ROLES, *([TOKENS] if self.with_tokens else [])]
        sources = (Converted.of(table, AclVersion, _versions) for table in tables)
        pieces = chain.from_iterable(pieces_of(reader, source) for source in sources)
        index = max_index(reader, RULES_INDEX, *([TOKENS_INDEX] if self.with_tokens else []))
        return index, shared_pages(reader, page_decoder(AclVersion), pieces)


def _versions(reader: Reader, records: Iterator[Policy | AclRole | Token]) -> Iterator[AclVersion]:
    for record in records:
        if not isinstance(record, Token):
            kind: ReplicaKind = "policy" if isinstance(record, Policy) else "role"
            yield AclVersion(kind, record.id, content_hash(record))
        elif not record.local:
            yield AclVersion("token", record.accessor_id, content_hash(record))


class GetReplicas(AclQuery[Replicas], tag="acl-replicas", frozen=True, kw_only=True):
    """Fetch policies, roles or global tokens by id. Unknown ids are skipped.

    Tokens include their secrets, so reading them needs acl write.
    """

    kind: ReplicaKind
    ids: tuple[str, ...]

    is_rate_limited = False

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate("acl", "", "write" if self.kind == "token" else "read")

    @override
    def run(self, reader: Reader) -> tuple[int, Replicas]:
        index = acl_index(reader)
        ids = dict.fromkeys(self.ids)
        if self.kind == "policy":
            policies = (POLICIES.get(reader, each) for each in ids)
            return index, Replicas(policies=tuple(filter(None, policies)))
        if self.kind == "role":
            roles = (ROLES.get(reader, each) for each in ids)
            return index, Replicas(roles=tuple(filter(None, roles)))
        tokens = (find_token(reader, each) for each in ids)
        return index, Replicas(tokens=tuple(each for each in tokens if each and not each.local))


class StoreReplicas(InternalAclCommand[None], tag="acl-replicas-store", frozen=True, kw_only=True):
    """Store policies, roles and tokens from the primary datacenter, which has validated them."""

    replicas: Replicas

    has_size_limits = False

    @override
    def apply(self, tx: Transaction) -> None:
        # Forbid a bootstrap here. Otherwise a server that is later started without
        # `primary_datacenter` would act as the primary and allow one.
        close_bootstrap(tx)
        for policy in self.replicas.policies:
            POLICIES.save(tx, policy)
        for role in self.replicas.roles:
            ROLES.save(tx, role)
        for token in self.replicas.tokens:
            other = token_with_secret(tx, token.secret_id)
            if other is not None and other.accessor_id != token.accessor_id:
                remove_token(tx, other.accessor_id)  # a secret belongs to one token
            save_token(tx, token)


class DropReplicas(InternalAclCommand[None], tag="acl-replicas-drop", frozen=True, kw_only=True):
    """Delete policies, roles or tokens that the primary datacenter no longer has."""

    kind: ReplicaKind
    ids: tuple[str, ...]

    has_size_limits = False

    @override
    def apply(self, tx: Transaction) -> None:
        remove = {"policy": POLICIES.remove, "role": ROLES.remove, "token": remove_token}[self.kind]
        for each in self.ids:
            remove(tx, each)
