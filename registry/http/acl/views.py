"""Tokens, policies and roles as the API shows them. Empty lists are left out."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any, Final

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from registry.http.shapes.views import View, derived_from
from registry.state.acl.tables import content_hash
from registry.values.acl import AclLink, AclRole, NodeIdentity, Policy, ServiceIdentity, Token

#: How the API shows a time that is not set.
NO_TIME: Final = "0001-01-01T00:00:00Z"


@derived_from(AclLink)
class AclLinkObject(View, frozen=True):
    pass


@derived_from(ServiceIdentity)
class ServiceIdentityObject(View, frozen=True):
    datacenters: tuple[str, ...] | UnsetType


@derived_from(NodeIdentity)
class NodeIdentityObject(View, frozen=True):
    pass


@derived_from(Policy)
class PolicyObject(View, frozen=True):
    datacenters: tuple[str, ...] | UnsetType
    hash: bytes


@derived_from(Policy, "rules")
class ListedPolicyObject(View, frozen=True):
    datacenters: tuple[str, ...] | None
    hash: bytes


class _Holder(View, frozen=True):
    policies: list[AclLinkObject] | UnsetType
    service_identities: list[ServiceIdentityObject] | UnsetType
    node_identities: list[NodeIdentityObject] | UnsetType
    hash: bytes


@derived_from(AclRole)
class RoleObject(_Holder, frozen=True):
    pass


@derived_from(Token, "legacy_type", expires_ms="ExpirationTime", created_ms="CreateTime")
class TokenObject(_Holder, frozen=True):
    secret_id: str | UnsetType
    roles: list[AclLinkObject] | UnsetType
    auth_method: str | UnsetType
    expires_ms: str | UnsetType
    created_ms: str
    rules: str | UnsetType
    legacy: bool | UnsetType


def policy_view(policy: Policy) -> PolicyObject:
    return PolicyObject.of(
        policy, datacenters=policy.datacenters or UNSET, hash=content_hash(policy)
    )


def listed_policy_view(policy: Policy) -> ListedPolicyObject:
    scope = policy.datacenters or None
    return ListedPolicyObject.of(policy, datacenters=scope, hash=content_hash(policy))


def role_view(role: AclRole) -> RoleObject:
    return RoleObject.of(role, **_holder_fields(role))


def token_view(token: Token) -> TokenObject:
    return TokenObject.of(
        token,
        # With the secret in the hash, a reader could test guesses of it.
        **_holder_fields(replace(token, secret_id="")),
        roles=list(map(AclLinkObject.of, token.roles)) or UNSET,
        auth_method=token.auth_method or UNSET,
        expires_ms=time_text(token.expires_ms) if token.expires_ms else UNSET,
        created_ms=time_text(token.created_ms),
        rules=token.rules or UNSET,
        legacy=UNSET,
    )


def listed_token_view(token: Token) -> TokenObject:
    return replace(
        token_view(token), secret_id=UNSET, rules=UNSET, legacy=bool(token.rules) or UNSET
    )


def time_text(time_ms: int) -> str:
    """The time in RFC 3339. 0 means that it is not set."""
    if not time_ms:
        return NO_TIME
    fraction = f".{time_ms % 1000:03}".rstrip(".0")
    return f"{datetime.fromtimestamp(time_ms // 1000, UTC):%Y-%m-%dT%H:%M:%S}{fraction}Z"


def _holder_fields(holder: Token | AclRole) -> dict[str, Any]:
    services = [
        ServiceIdentityObject.of(each, datacenters=each.datacenters or UNSET)
        for each in holder.service_identities
    ]
    return {
        "policies": list(map(AclLinkObject.of, holder.policies)) or UNSET,
        "service_identities": services or UNSET,
        "node_identities": list(map(NodeIdentityObject.of, holder.node_identities)) or UNSET,
        "hash": content_hash(holder),
    }
