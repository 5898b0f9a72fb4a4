"""The commands and queries of policies and roles."""

import uuid
from collections.abc import Callable, Iterator
from typing import Final, Self, override

from msgspec.structs import replace

from registry.acl.rules import rules_error
from registry.characters import fold
from registry.features.acl.state.validation import (
    identities_error,
    links_error,
    lookup_error,
    naming_error,
    size_refusal,
    with_merged_identities,
)
from registry.state.acl.tables import (
    LINKS_TOPIC,
    POLICIES,
    ROLES,
    RULES_INDEX,
    AclQuery,
    GlobalCommand,
)
from registry.state.base import Refused, Transaction, max_index
from registry.state.lists.query import PagedList
from registry.state.lists.sources import Converted, Records, Source
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.acl import (
    MANAGEMENT_POLICY_ID,
    MANAGEMENT_POLICY_NAME,
    READ_ONLY_POLICY_ID,
    READ_ONLY_POLICY_NAME,
    AclLink,
    AclRole,
    Policy,
)

_BUILTIN: Final = {
    MANAGEMENT_POLICY_ID: f"the builtin {MANAGEMENT_POLICY_NAME} policy",
    READ_ONLY_POLICY_ID: f"the builtin {READ_ONLY_POLICY_NAME} policy",
}


class SetPolicy(GlobalCommand[Policy], tag="acl-policy-set", frozen=True, kw_only=True):
    """Replace a policy, or create one if it has no id."""

    policy: Policy
    new_id: str = ""

    rpc_name = "ACL.PolicySet"
    timer = "acl.policy.upsert"

    @override
    def stamped(self, now_ms: int) -> Self:
        return replace(self, now_ms=now_ms, new_id=str(uuid.uuid4()))

    @override
    def apply(self, tx: Transaction) -> Policy | Refused:
        policy = replace(self.policy, id=fold(self.policy.id) or self.new_id)
        error = (
            naming_error(tx, POLICIES, policy, is_new=not self.policy.id)
            or _builtin_error(tx, policy)
            or rules_error(policy.rules, policy.name)
        )
        return Refused(error) if error else size_refusal(policy) or POLICIES.save(tx, policy)


def _builtin_error(reader: Reader, policy: Policy) -> str | None:
    if policy.id in _BUILTIN and (known := POLICIES.get(reader, policy.id)):
        if policy.datacenters:
            return f"Changing the Datacenters of {_BUILTIN[policy.id]} is not permitted"
        if policy.rules != known.rules:
            return f"Changing the Rules for {_BUILTIN[policy.id]} is not permitted"
    return None


class DeletePolicy(GlobalCommand[None], tag="acl-policy-delete", frozen=True, kw_only=True):
    """Delete a policy, if it exists."""

    id: str

    rpc_name = "ACL.PolicyDelete"
    timer = "acl.policy.delete"

    @override
    def apply(self, tx: Transaction) -> Refused | None:
        if error := lookup_error("policy", self.id):
            return Refused(error)
        if self.id in _BUILTIN:
            return Refused(f"Delete operation not permitted on {_BUILTIN[self.id]}")
        POLICIES.remove(tx, self.id)
        return None


class GetPolicy(AclQuery[Policy | Refused | None], tag="acl-policy", frozen=True, kw_only=True):
    """Returns the policy with the id or name in `link`, or None."""

    finds_replica = True

    link: AclLink

    uses_subject_index = True

    @override
    def run(self, reader: Reader) -> tuple[int, Policy | Refused | None]:
        error = self.link.id and lookup_error("policy", self.link.id)
        found = Refused(error) if error else POLICIES.find(reader, self.link)
        return max_index(reader, RULES_INDEX), found

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (POLICIES.topic_of(self.link),)


class ListPolicies(
    AclQuery[list[Policy]], PagedList[Policy], tag="acl-policies", frozen=True, kw_only=True
):
    """All policies."""

    uses_subject_index = True
    waits_for = (POLICIES.topic,)
    agents_keep_pages = True

    @override
    def source(self) -> Source[Policy]:
        return Records.of(POLICIES)

    @override
    def index(self, reader: Reader) -> int:
        return max_index(reader, RULES_INDEX)


class SetRole(GlobalCommand[AclRole], tag="acl-role-set", frozen=True, kw_only=True):
    """Replace a role, or create one if it has no id."""

    role: AclRole
    new_id: str = ""

    rpc_name = "ACL.RoleSet"
    timer = "acl.role.upsert"

    @override
    def stamped(self, now_ms: int) -> Self:
        return replace(self, now_ms=now_ms, new_id=str(uuid.uuid4()))

    @override
    def apply(self, tx: Transaction) -> AclRole | Refused:
        role = replace(self.role, id=fold(self.role.id) or self.new_id)
        error = (
            naming_error(tx, ROLES, role, is_new=not self.role.id)
            or links_error(tx, POLICIES, role.policies, of_role=True)
            or identities_error(role)
        )
        if error:
            return Refused(error)
        role = _with_current_links(tx, with_merged_identities(role))
        return size_refusal(role) or ROLES.save(tx, role)


class DeleteRole(GlobalCommand[None], tag="acl-role-delete", frozen=True, kw_only=True):
    """Delete a role, if it exists."""

    id: str

    rpc_name = "ACL.RoleDelete"
    timer = "acl.role.delete"

    @override
    def apply(self, tx: Transaction) -> Refused | None:
        if error := lookup_error("role", self.id):
            return Refused(error)
        ROLES.remove(tx, self.id)
        return None


class GetRole(AclQuery[AclRole | Refused | None], tag="acl-role", frozen=True, kw_only=True):
    """Returns the role with the id or name in `link`, or None."""

    finds_replica = True

    link: AclLink

    uses_subject_index = True

    @override
    def run(self, reader: Reader) -> tuple[int, AclRole | Refused | None]:
        index = max_index(reader, RULES_INDEX)
        if self.link.id and (error := lookup_error("role", self.link.id)):
            return index, Refused(error)
        role = ROLES.find(reader, self.link)
        return index, role and _with_current_links(reader, role)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        role = ROLES.find(reader, self.link)
        return (ROLES.topic_of(self.link), *POLICIES.link_topics(role.policies if role else ()))


class ListRoles(
    AclQuery[list[AclRole]], PagedList[AclRole], tag="acl-roles", frozen=True, kw_only=True
):
    """Lists all roles, or only the roles that link to a given policy."""

    uses_subject_index = True
    waits_for = (ROLES.topic, LINKS_TOPIC)
    agents_keep_pages = True

    policy: str = ""

    @override
    def source(self) -> Source[AclRole]:
        return Converted.of(ROLES, AclRole, _each_with_current_links)

    @override
    def fits(self) -> Callable[[AclRole], bool] | None:
        policy = fold(self.policy)
        return (lambda role: any(it.id == policy for it in role.policies)) if policy else None

    @override
    def index(self, reader: Reader) -> int:
        return max_index(reader, RULES_INDEX)


def _each_with_current_links(reader: Reader, roles: Iterator[AclRole]) -> Iterator[AclRole]:
    return (_with_current_links(reader, role) for role in roles)


def _with_current_links(reader: Reader, role: AclRole) -> AclRole:
    return replace(role, policies=POLICIES.current(reader, role.policies))
