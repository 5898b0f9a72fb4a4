"""Queries and commands that copy policies, roles and global tokens between datacenters.

`registry.server.acl.replication` runs the queries in the primary datacenter, and the commands in
the secondary datacenter.
"""

from collections.abc import Generator
from typing import Literal, override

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
from registry.state.base import Listing, Transaction, max_index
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
    AclQuery[list[AclVersion]], Listing[AclVersion], tag="acl-versions", frozen=True, kw_only=True
):
    """The id and hash of each policy and role, and with `with_tokens` of each global token."""

    with_tokens: bool = False

    is_rate_limited = False

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate("acl", "", "write" if self.with_tokens else "read")

    @override
    def rows(self, reader: Reader) -> Generator[AclVersion, None, int]:
        for policy in POLICIES.scan(reader):
            yield AclVersion("policy", policy.id, content_hash(policy))
        for role in ROLES.scan(reader):
            yield AclVersion("role", role.id, content_hash(role))
        if not self.with_tokens:
            return max_index(reader, RULES_INDEX)
        for token in TOKENS.scan(reader):
            if not token.local:
                yield AclVersion("token", token.accessor_id, content_hash(token))
        return max_index(reader, RULES_INDEX, TOKENS_INDEX)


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
