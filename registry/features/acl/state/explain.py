"""The reads behind `/v1/acl/explain`."""

from typing import override

import msgspec

from registry.acl.permissions import Permissions
from registry.acl.rules import AclRule
from registry.enums import DefaultPolicy
from registry.state.acl.declarations import any_token
from registry.state.acl.grants import Grant, grant_of_token
from registry.state.acl.tables import AclQuery, acl_index, find_token
from registry.storage.store import Reader


class CallerPermissions(msgspec.Struct, frozen=True):
    """The rules of the caller's token, with the answering server's default policy and ACL mode."""

    accessor: str = ""
    default_policy: DefaultPolicy = "allow"
    rules: tuple[AclRule, ...] = ()
    observes: bool = True


class GetCallerPermissions(AclQuery[CallerPermissions], tag="acl-caller-rights", frozen=True):
    """Returns the permissions of the caller's token. Without an authorizer, all is allowed."""

    authorize = any_token

    @override
    def visible(self, permissions: Permissions, value: CallerPermissions) -> CallerPermissions:
        return CallerPermissions(
            permissions.accessor,
            permissions.default_policy,
            permissions.rules,
            permissions.observes,
        )

    @override
    def run(self, reader: Reader) -> tuple[int, CallerPermissions]:
        return acl_index(reader), CallerPermissions()


class GetGrant(AclQuery[Grant | None], tag="acl-grant", frozen=True, kw_only=True):
    """Returns the `Grant` of the token with this accessor, or None."""

    reads_tokens = True

    accessor: str

    @override
    def run(self, reader: Reader) -> tuple[int, Grant | None]:
        token = find_token(reader, self.accessor)
        return acl_index(reader), None if token is None else grant_of_token(reader, token)
