"""Notices whether a token's rules have removed anything from a response."""

import enum
import hashlib
from collections.abc import Hashable
from typing import override

from registry.acl.permissions import Decision, Permission, Permissions
from registry.acl.rules import UNNAMED
from registry.enums import Access, Resource
from registry.values.acl import ANONYMOUS_SECRET


class Filtered(enum.IntEnum):
    """Whether ACLs have removed results from a response, as reported to the caller."""

    NO = 0
    #: The caller is anonymous, and its rules hide some of the names that it asked for. As in
    #: Consul, it is not told whether any record was really removed.
    MAYBE = 1
    YES = 2


def is_anonymous(token: str) -> bool:
    return token in ("", ANONYMOUS_SECRET)


def tenant_of(token: str, client: str) -> str:
    """Return the key by which a caller gets its fair share of a limited resource.

    The key is a hash of the token, or the client's address if the caller is anonymous. The token's
    accessor id is not used, because looking it up needs the servers.
    """
    if is_anonymous(token):
        return client
    return hashlib.sha256(token.encode(errors="replace")).hexdigest()[:16]


class FilteringPermissions(Permissions):
    """Wraps a token's permissions for one read. Sets `has_hidden` when the rules deny a name."""

    __slots__ = ("_permissions", "has_hidden")

    def __init__(self, permissions: Permissions) -> None:
        # Share the compiled rules.
        self.rules = permissions.rules
        self._tables = permissions._tables
        self.accessor = permissions.accessor
        self.default_policy = permissions.default_policy
        self._permissions = permissions
        self.has_hidden = False

    @property
    @override
    def observes(self) -> bool:
        return self._permissions.observes

    @property
    @override
    def enforced(self) -> Permissions:
        return self._permissions.enforced

    @property
    @override
    def identity(self) -> Hashable:
        return self._permissions.identity

    @override
    def allows(self, resource: Resource, name: str | bytes, access: Access) -> bool:
        if self._permissions.allows(resource, name, access):
            return True
        self.has_hidden |= access == "read" and resource not in UNNAMED
        return False

    @override
    def allows_all(self, resource: Resource, access: Access, prefix: bytes = b"") -> bool:
        return self._permissions.allows_all(resource, access, prefix)

    @override
    def would_allow(self, resource: Resource, name: str | bytes, access: Access) -> bool:
        return self._permissions.would_allow(resource, name, access)

    @override
    def hides_some(self, resource: Resource, prefix: bytes = b"") -> bool:
        return self._permissions.hides_some(resource, prefix)

    @override
    def hides_all(self, resource: Resource, prefix: bytes = b"") -> bool:
        return self._permissions.hides_all(resource, prefix)

    @override
    def explain(self, permission: Permission) -> Decision:
        return self._permissions.explain(permission)
