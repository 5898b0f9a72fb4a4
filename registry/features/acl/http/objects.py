"""Tokens, policies and roles as the API shows them. Empty lists are left out."""

import hashlib
from typing import Final

from msgspec import UNSET, UnsetType, field
from msgspec.structs import replace

from registry.acl.templates import RenderedPolicy, rendered_policies
from registry.api_objects.base import ApiObject
from registry.features.acl.state.tokens import ExpandedToken
from registry.http.schemas.objects import derived_from
from registry.state.acl.tables import content_hash
from registry.values.acl import (
    DISPLAY_FIELDS,
    AclLink,
    AclRole,
    NodeIdentity,
    Policy,
    ServiceIdentity,
    TemplatedPolicy,
    TemplateVariables,
    TimeDetails,
    Token,
)
from registry.values.text.times import time_text

_NO_DETAILS: Final = TimeDetails()


@derived_from(AclLink)
class AclLinkObject(ApiObject, frozen=True):
    pass


@derived_from(ServiceIdentity)
class ServiceIdentityObject(ApiObject, frozen=True):
    datacenters: tuple[str, ...] | UnsetType


@derived_from(NodeIdentity)
class NodeIdentityObject(ApiObject, frozen=True):
    pass


class TemplateVariablesObject(ApiObject, frozen=True):
    """The variable in two spellings: Consul has `name`, and version 0.9 has promised `Name`."""

    name: str
    lower_case_name: str | UnsetType = field(name="name", default=UNSET)


@derived_from(TemplatedPolicy)
class TemplatedPolicyObject(ApiObject, frozen=True):
    template_variables: TemplateVariablesObject | UnsetType
    datacenters: tuple[str, ...] | UnsetType


@derived_from(Policy, *DISPLAY_FIELDS)
class PolicyObject(ApiObject, frozen=True):
    datacenters: tuple[str, ...] | UnsetType
    hash: bytes


@derived_from(Policy, "rules", *DISPLAY_FIELDS)
class ListedPolicyObject(ApiObject, frozen=True):
    datacenters: tuple[str, ...] | None
    hash: bytes


class _Holder(ApiObject, frozen=True):
    policies: list[AclLinkObject] | UnsetType
    service_identities: list[ServiceIdentityObject] | UnsetType
    node_identities: list[NodeIdentityObject] | UnsetType
    templated_policies: list[TemplatedPolicyObject] | UnsetType
    hash: bytes


@derived_from(AclRole, *DISPLAY_FIELDS)
class RoleObject(_Holder, frozen=True):
    pass


@derived_from(
    Token,
    "subject",
    "legacy_type",
    "expires_zone_s",
    *DISPLAY_FIELDS,
    expires_ms="ExpirationTime",
    created_ms="CreateTime",
)
class TokenObject(_Holder, frozen=True):
    secret_id: str | UnsetType
    name: str | UnsetType
    roles: list[AclLinkObject] | UnsetType
    auth_method: str | UnsetType
    expires_ms: str | UnsetType
    created_ms: str
    rules: str | UnsetType
    legacy: bool | UnsetType


class ExpandedTokenObject(TokenObject, frozen=True):
    expanded_policies: list[PolicyObject] | None
    expanded_roles: list[RoleObject] | None
    default_policy: str = field(name="AgentACLDefaultPolicy")
    down_policy: str = field(name="AgentACLDownPolicy")
    resolved_by_agent: str
    namespace_default_policy_ids: None
    namespace_default_role_ids: None


def policy_object(policy: Policy) -> PolicyObject:
    return PolicyObject.of(policy, datacenters=policy.datacenters or UNSET, hash=_hash(policy))


def synthetic_policy_object(rendered: RenderedPolicy) -> PolicyObject:
    """Show an identity or a templated policy as if it were a stored policy."""
    digest = hashlib.sha256(repr(rendered).encode()).hexdigest()[:32]
    policy = Policy(
        id=digest,
        name=f"synthetic-policy-{digest}",
        description=f"synthetic policy for {rendered.title}",
        rules=rendered.rules,
        datacenters=rendered.datacenters,
    )
    return policy_object(policy)


def listed_policy_object(policy: Policy) -> ListedPolicyObject:
    scope = policy.datacenters or None
    return ListedPolicyObject.of(policy, datacenters=scope, hash=_hash(policy))


def role_object(role: AclRole) -> RoleObject:
    return RoleObject.of(
        role,
        policies=_links(role.policies),
        service_identities=_service_identities(role),
        node_identities=_node_identities(role),
        templated_policies=_templated_policies(role),
        hash=_hash(role),
    )


def token_object(token: Token) -> TokenObject:
    details = token.time_details or _NO_DETAILS
    expires = token.expires_ms and time_text(
        token.expires_ms, token.expires_zone_s, details.expires_rest_ns
    )
    return TokenObject.of(
        token,
        policies=_links(token.policies),
        roles=_links(token.roles),
        service_identities=_service_identities(token),
        node_identities=_node_identities(token),
        templated_policies=_templated_policies(token),
        # Hash without the secret, or a reader could use the hash to test guesses of the secret.
        hash=_hash(replace(token, secret_id="")),
        name=token.name or UNSET,
        auth_method=token.auth_method or UNSET,
        expires_ms=expires or UNSET,
        created_ms=time_text(token.created_ms, details.created_zone_s, details.created_rest_ns),
        rules=token.rules or UNSET,
        legacy=UNSET,
    )


def listed_token_object(token: Token) -> TokenObject:
    secret = token.secret_id or UNSET
    return replace(
        token_object(token), secret_id=secret, rules=UNSET, legacy=bool(token.rules) or UNSET
    )


def expanded_token_object(found: ExpandedToken, down_policy: str, node: str) -> ExpandedTokenObject:
    holders: list[Token | AclRole] = [found.token, *found.roles]
    rendered = dict.fromkeys(each for holder in holders for each in rendered_policies(holder))
    policies = [*map(policy_object, found.policies), *map(synthetic_policy_object, rendered)]
    return ExpandedTokenObject.of(
        token_object(found.token),
        expanded_policies=policies or None,
        expanded_roles=list(map(role_object, found.roles)) or None,
        default_policy=found.default_policy,
        down_policy=down_policy,
        resolved_by_agent=node,
        namespace_default_policy_ids=None,
        namespace_default_role_ids=None,
    )


def variables_object(variables: TemplateVariables | None) -> TemplateVariablesObject | UnsetType:
    return UNSET if variables is None else TemplateVariablesObject(variables.name, variables.name)


def _links(links: tuple[AclLink, ...]) -> list[AclLinkObject] | UnsetType:
    return [AclLinkObject(each.id, each.name) for each in links] or UNSET


def _service_identities(holder: Token | AclRole) -> list[ServiceIdentityObject] | UnsetType:
    return [
        ServiceIdentityObject.of(each, datacenters=each.datacenters or UNSET)
        for each in holder.service_identities
    ] or UNSET


def _node_identities(holder: Token | AclRole) -> list[NodeIdentityObject] | UnsetType:
    return [NodeIdentityObject.of(each) for each in holder.node_identities] or UNSET


def _templated_policies(holder: Token | AclRole) -> list[TemplatedPolicyObject] | UnsetType:
    return [
        TemplatedPolicyObject.of(
            each,
            template_variables=variables_object(each.template_variables),
            datacenters=each.datacenters or UNSET,
        )
        for each in holder.templated_policies
    ] or UNSET


def _hash(record: Token | Policy | AclRole) -> bytes:
    return record.consul_hash or content_hash(record)
