"""Records which permissions each token uses, for `registry acl suggest`.

`Permissions` are wrapped in `RecordingPermissions` only while recording is on, so it costs nothing
otherwise.
"""

import threading
from collections.abc import Callable, Iterable
from typing import Final, override

from registry.acl.permissions import ACCESSES, READ_ALL, Decision, Permission, Permissions
from registry.acl.rules import NAMED, UNNAMED
from registry.enums import Access, Resource
from registry.values.acl import TokenUsage
from registry.values.sizes.bounded_dict import BoundedDict

#: The most permissions recorded for one token. A policy could not hold many more rules.
TOKEN_PERMISSIONS_MAX: Final = 2000
#: The most permissions recorded in total. Beyond this, the least recently used token is forgotten.
PERMISSIONS_MAX: Final = 50_000
NAME_BYTES_MAX: Final = 512


class UsageLog:
    """The permissions that each token has used, by accessor id.

    It is thread-safe, because long lists are filtered in threads.
    """

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._lock = threading.Lock()
        self._tokens = BoundedDict[str, TokenUsage](PERMISSIONS_MAX)
        self._since_ms = now_ms()  # the records are complete from this time on

    def add(self, accessor: str, permission: Permission) -> None:
        with self._lock:
            usage = self._tokens.use(accessor) or TokenUsage(self._since_ms)
            if permission in usage.needs:
                return
            if len(usage.needs) < TOKEN_PERMISSIONS_MAX and fits_in_a_rule(permission.name):
                usage.needs.add(permission)
            else:
                usage.is_complete = False
            if self._tokens.put(accessor, usage, 1 + len(usage.needs)):
                self._since_ms = self._now_ms()

    def of(self, accessor: str) -> TokenUsage:
        """Return a copy of the record of one token."""
        with self._lock:
            usage = self._tokens.get(accessor) or TokenUsage(self._since_ms)
            return TokenUsage(usage.since_ms, set(usage.needs), usage.is_complete)


def fits_in_a_rule(name: str) -> bool:
    try:
        return len(name.encode()) <= NAME_BYTES_MAX
    except UnicodeEncodeError:  # keys may be arbitrary bytes, but rules must be valid UTF-8
        return False


class RecordingPermissions(Permissions):
    """Permissions that report each access which they allow to `on_use`."""

    __slots__ = ("_on_use", "_plain")

    def __init__(self, plain: Permissions, on_use: Callable[[Permission], None]) -> None:
        for name in Permissions.__slots__:  # shares the compiled rules
            setattr(self, name, getattr(plain, name))
        self._plain = plain
        self._on_use = on_use

    @override
    def record(self, used: Iterable[Permission]) -> None:
        for resource, name, access in used:
            if access in ACCESSES.get(resource, ()):
                self.allows(resource, name, access)
            elif access == READ_ALL and resource in NAMED:
                self.allows(resource, "", access)

    @override
    def allows(self, resource: Resource, name: str | bytes, access: Access) -> bool:
        text = name if isinstance(name, str) else name.decode("utf-8", "surrogateescape")
        permission = Permission(resource, "" if resource in UNNAMED else text, access)
        if not self._passes(permission):
            return False
        self._on_use(permission)
        return True

    def _passes(self, permission: Permission) -> bool:
        return self._plain.allows(*permission)

    @override
    def would_allow(self, resource: Resource, name: str | bytes, access: Access) -> bool:
        return self._plain.would_allow(resource, name, access)

    @override
    def allows_all(self, resource: Resource, access: Access, prefix: bytes = b"") -> bool:
        """Return False for named resources, so that the caller checks and records each name."""
        return resource in UNNAMED and self.allows(resource, "", access)

    @override
    def explain(self, permission: Permission) -> Decision:
        return self._plain.explain(permission)
