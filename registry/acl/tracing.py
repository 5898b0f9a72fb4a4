"""Traces what a read asks of its permissions, so that other tokens can share its result.

A read depends on its permissions only through their answers. So on the same state, all permissions
that answer its questions alike get the same result, however their rules differ.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from registry.acl.permissions import Decision, Permission, Permissions

#: The memory of one trace. A read that asks for more names is not shared.
TRACE_BYTES_MAX: Final = 2 << 20
#: What a question costs beside its name.
_QUESTION_BYTES: Final = 96

#: Deciding this number of names takes about a millisecond.
NAMES_PER_STEP: Final = 1024


class Trace:
    """The questions of one or more reads, each once."""

    def __init__(self) -> None:
        self.size = 0  # in bytes
        #: The names that `allows` was asked for, by resource and access.
        self._names: dict[tuple[str, str], dict[str | bytes, None]] = {}
        #: The other questions: the name of a method, and its arguments.
        self._calls: dict[tuple[str, tuple[str | bytes, ...]], None] = {}

    @property
    def is_complete(self) -> bool:
        """False if it is full, and may lack questions."""
        return self.size <= TRACE_BYTES_MAX

    def add_name(self, resource: str, name: str | bytes, access: str) -> None:
        names = self._names.setdefault((resource, access), {})
        if name not in names and self.is_complete:
            names[name] = None
            self.size += _QUESTION_BYTES + len(name)

    def add_call(self, method: str, *arguments: str | bytes) -> None:
        if (method, arguments) not in self._calls and self.is_complete:
            self._calls[method, arguments] = None
            self.size += _QUESTION_BYTES + sum(map(len, arguments))

    def answers(self, permissions: Permissions) -> Iterator[bytes]:
        """Yield one byte for each question, in steps of `NAMES_PER_STEP` decisions at most."""
        yield bytes(getattr(permissions, method)(*arguments) for method, arguments in self._calls)
        for (resource, access), names in self._names.items():
            if permissions.allows_all(resource, access):
                yield bytes([True]) * len(names)
                continue
            rest = iter(names)
            while step := list(islice(rest, NAMES_PER_STEP)):
                yield bytes([permissions.allows(resource, name, access) for name in step])


class TracedPermissions(Permissions):
    """Answers as `permissions` do, which must not record or observe. Adds each question to `trace`.

    It has no rules of its own. So a method that is missing here denies, and shows no token's rows
    to another.
    """

    __slots__ = ("_permissions", "_trace")

    def __init__(self, permissions: Permissions, trace: Trace) -> None:
        super().__init__()
        self._permissions, self._trace = permissions, trace

    def allows(self, resource: str, name: str | bytes, access: str) -> bool:
        self._trace.add_name(resource, name, access)
        return self._permissions.allows(resource, name, access)

    def would_allow(self, resource: str, name: str | bytes, access: str) -> bool:
        self._trace.add_name(resource, name, access)
        return self._permissions.would_allow(resource, name, access)

    def explain(self, permission: Permission) -> Decision:
        """Only `allowed` is traced. The other fields are for errors, which are not shared."""
        self._trace.add_name(*permission)
        return self._permissions.explain(permission)

    def allows_all(self, resource: str, access: str) -> bool:
        self._trace.add_call("allows_all", resource, access)
        return self._permissions.allows_all(resource, access)

    def hides_some(self, resource: str, prefix: bytes = b"") -> bool:
        self._trace.add_call("hides_some", resource, prefix)
        return self._permissions.hides_some(resource, prefix)

    def hides_all(self, resource: str, prefix: bytes = b"") -> bool:
        self._trace.add_call("hides_all", resource, prefix)
        return self._permissions.hides_all(resource, prefix)
