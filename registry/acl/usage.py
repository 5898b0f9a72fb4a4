"""Records which permissions each token uses, and lets observe mode pass what rules would deny.

An authorizer wraps its `Permissions` in `RecordingPermissions` only if the agent records. Otherwise
this module is not on the path of any request.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from typing import Final

from registry.acl.permissions import ACCESSES, Decision, Permission, Permissions
from registry.acl.rules import NAMED, UNNAMED
from registry.values.acl import TokenUsage
from registry.values.bounded_dict import BoundedDict

#: Different needs of one token. One policy cannot hold many more rules.
TOKEN_PERMISSIONS_MAX: Final = 2000
#: Needs of all tokens. Beyond this, the token that was unused for the longest time is forgotten.
PERMISSIONS_MAX: Final = 50_000
NAME_BYTES_MAX: Final = 512

#: The access that stands for `Permissions.reads_all` in a record.
READ_ALL: Final = "read-all"


def is_always_enforced(resource: str, name: str, access: str) -> bool:
    """Whether observe mode still enforces a permission: it reveals secrets or runs programs."""
    if resource in ("event", "key") and access == "write":
        return name.partition("/")[0] == "_rexec"  # `registry exec`
    return resource in ("acl", "keyring") or access == "read-secret"


class UsageLog:
    """The needs of tokens, by accessor. Thread-safe, because long lists are filtered in threads."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._lock = threading.Lock()
        self._tokens = BoundedDict[str, TokenUsage](PERMISSIONS_MAX)
        self._since_ms = now_ms()  # nothing was forgotten after this time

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
    except UnicodeEncodeError:  # a key may be any bytes, but a rule is a text
        return False


class RecordingPermissions(Permissions):
    """Permissions that report each access which they allow to `on_use`.

    With `on_denial` they observe: they report a denial there, and allow the access.
    """

    __slots__ = ("_on_denial", "_on_use", "_plain")

    def __init__(
        self,
        plain: Permissions,
        on_use: Callable[[Permission], None],
        on_denial: Callable[[Decision], None] | None = None,
    ) -> None:
        for name in Permissions.__slots__:  # shares the compiled rules
            setattr(self, name, getattr(plain, name))
        self._plain, self._on_use, self._on_denial = plain, on_use, on_denial

    @property
    def observes(self) -> bool:
        return self._on_denial is not None

    @property
    def enforced(self) -> Permissions:
        return RecordingPermissions(self._plain, self._on_use)

    def record(self, used: Iterable[Permission]) -> None:
        # The other authorizer has already reported its denials.
        ignore = (lambda denial: None) if self.observes else None
        quiet = RecordingPermissions(self._plain, self._on_use, ignore)
        for permission in used:
            if permission.access in ACCESSES.get(permission.resource, ()):
                quiet.allows(*permission)
            elif permission.access == READ_ALL and permission.resource in NAMED:
                quiet.reads_all(permission.resource)

    def allows(self, resource: str, name: str | bytes, access: str) -> bool:
        text = name if isinstance(name, str) else name.decode("utf-8", "surrogateescape")
        permission = Permission(resource, "" if resource in UNNAMED else text, access)
        if not self._plain.allows(*permission):
            if self._on_denial is None or is_always_enforced(*permission):
                return False
            self._on_denial(self.explain(permission))
        self._on_use(permission)
        return True

    def allows_all(self, resource: str, access: str) -> bool:
        """Return False for named resources, so that a filter asks for each name."""
        return resource in UNNAMED and self.allows(resource, "", access)

    def reads_all(self, resource: str) -> bool:
        permission = Permission(resource, "", READ_ALL)
        if not self._plain.reads_all(resource):
            if self._on_denial is None:
                return False
            self._on_denial(Decision(permission, False, self.accessor, "", ""))
        self._on_use(permission)
        return True

    def explain(self, permission: Permission) -> Decision:
        return self._plain.explain(permission)
