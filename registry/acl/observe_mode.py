"""Observe mode (`acl.mode = "observe"`): reports denied requests, but lets them through.

Operators use it to test policies before enforcing them. `_is_always_enforced` has the exceptions.
"""

from collections.abc import Callable, Iterable
from typing import override

from registry.acl.permissions import Decision, Permission, Permissions
from registry.acl.usage import RecordingPermissions
from registry.enums import Access, Resource


class ObservingPermissions(RecordingPermissions):
    """Permissions for observe mode: they report a denial to `on_denial`, and allow the access."""

    __slots__ = ("_enforced", "_on_denial")

    def __init__(
        self,
        plain: Permissions,
        on_use: Callable[[Permission], None],
        on_denial: Callable[[Decision], None],
    ) -> None:
        super().__init__(plain, on_use)
        self._enforced = RecordingPermissions(plain, on_use)
        self._on_denial = on_denial

    @property
    @override
    def observes(self) -> bool:
        return True

    @property
    @override
    def enforced(self) -> Permissions:
        return self._enforced

    @override
    def record(self, used: Iterable[Permission]) -> None:
        # `used` was checked elsewhere, and its denials were reported there. Do not report them
        # twice.
        quiet = ObservingPermissions(self._plain, self._on_use, lambda denial: None)
        RecordingPermissions.record(quiet, used)

    @override
    def _passes(self, permission: Permission) -> bool:
        if self._plain.allows(*permission):
            return True
        if _is_always_enforced(*permission):
            return False
        self._on_denial(self.explain(permission))
        return True

    @override
    def would_allow(self, resource: Resource, name: str | bytes, access: Access) -> bool:
        is_opened = not _is_always_enforced(resource, name, access)
        return is_opened or self._plain.would_allow(resource, name, access)

    @override
    def hides_some(self, resource: Resource, prefix: bytes = b"") -> bool:
        return False

    @override
    def hides_all(self, resource: Resource, prefix: bytes = b"") -> bool:
        return False


def _is_always_enforced(resource: Resource, name: str | bytes, access: Access) -> bool:
    """Whether a permission is enforced even in observe mode.

    That is true of the permissions to see secrets or to run programs.
    """
    if resource in ("event", "key") and access == "write":
        text = name if isinstance(name, str) else name.decode("utf-8", "surrogateescape")
        return text.partition("/")[0] == "_rexec"  # the prefix that `registry exec` uses
    return resource in ("acl", "keyring") or access == "read-secret"
