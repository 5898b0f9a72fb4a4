"""The reads behind `/v1/acl/explain`."""

from __future__ import annotations

import msgspec

from registry.acl.rights import Rights
from registry.acl.rules import AclRule
from registry.state.access import any_token
from registry.state.acl.grants import Grant, grant_of_token
from registry.state.acl.tables import AclQuery, acl_index, find_token
from registry.storage.store import Reader


class CallerRights(msgspec.Struct, frozen=True):
    """The rights of the caller, with the settings of the server that decides."""

    accessor: str = ""
    default_policy: str = "allow"
    rules: tuple[AclRule, ...] = ()
    observes: bool = True


class GetCallerRights(AclQuery, tag="acl-caller-rights", frozen=True):
    """The caller's own rights. A server without a gate answers that it enforces nothing."""

    authorize = any_token

    def visible(self, rights: Rights, value: CallerRights) -> CallerRights:
        return CallerRights(rights.accessor, rights.default_policy, rights.rules, rights.observes)

    def run(self, reader: Reader) -> tuple[int, CallerRights]:
        return acl_index(reader), CallerRights()


class GetGrant(AclQuery, tag="acl-grant", frozen=True, kw_only=True):
    """The grant of the token with an accessor, or None."""

    reads_tokens = True

    accessor: str

    def run(self, reader: Reader) -> tuple[int, Grant | None]:
        token = find_token(reader, self.accessor)
        return acl_index(reader), None if token is None else grant_of_token(reader, token)
