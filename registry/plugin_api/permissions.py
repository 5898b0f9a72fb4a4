"""The permissions that a plugin declares, and those that it can ask about."""

from typing import Literal, Protocol

import msgspec

from registry.acl.rules import UNNAMED
from registry.enums import Access, Resource


class Rule(msgspec.Struct, frozen=True):
    """A permission that a plugin declares, like a rule of a policy. The most specific rule decides.

    `Rule("service", "write", name="web")` is for one name, `Rule("key", "read", prefix="app/")` for
    all names with a prefix, and `Rule("node", "read")` for all names. "write" includes "read". A
    release's secret needs "read" on both "key" and "secret". Snapshots need "write" on "acl".
    """

    resource: Literal["key", "secret", "service", "node", "session", "acl"]
    access: Literal["read", "write", "deny"]
    name: str | None = None
    prefix: str = ""

    def __post_init__(self) -> None:
        if self.name is not None and self.prefix:
            raise ValueError("a rule has a name or a prefix, not both")
        if self.resource in UNNAMED and (self.name or self.prefix):
            raise ValueError(f"a rule for {self.resource} has neither a name nor a prefix")
        if (self.resource, self.access) == ("secret", "write"):
            raise ValueError('a secret is written with the rule for its "key"')


class Permissions(Protocol):
    """What a token or a plugin may do. Resources and kinds of access are those of ACL rules."""

    def allows(self, resource: Resource, name: str | bytes, access: Access) -> bool:
        """Whether the access is allowed, as in `allows("key", "app/port", "read")`.

        `name` is "" for a resource without names. A secret needs "read-secret" on "key".
        """
        ...

    def validate(self, resource: Resource, name: str | bytes, access: Access) -> None:
        """Raise `PermissionDenied` unless the access is allowed."""
        ...

    def hides_some(self, resource: Resource, prefix: bytes = b"") -> bool:
        """Whether reading is denied for some name with this prefix."""
        ...
