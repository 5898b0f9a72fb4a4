"""Errors on the wire: an error raised by the peer is raised here, with its type, text and fields.

A fault has the name of the error's class and the names of its base classes. So a peer with an older
version can raise the nearest class that it knows.
"""

from collections.abc import Iterator
from typing import Any

import msgspec

from registry.errors import RegistryError


class Fault(msgspec.Struct, frozen=True, array_like=True):
    """An error in wire form. `kinds` are class names, the most specific first."""

    kinds: tuple[str, ...]
    text: str
    fields: dict[str, Any] = {}


def fault_of(error: RegistryError) -> Fault:
    """Convert an error for sending. Fields that are not plain data are left out."""
    kinds = [kind.__name__ for kind in type(error).__mro__ if issubclass(kind, RegistryError)]
    fields = {
        name: _encodable(value) if isinstance(value, str) else value
        for name, value in vars(error).items()
        if isinstance(value, str | float | bool | None)
        or (isinstance(value, int) and abs(value) < 1 << 63)
    }
    return Fault(tuple(kinds), _encodable(str(error)), fields)


def error_of(fault: Fault) -> RegistryError:
    """Convert a received fault to the error that is raised here."""
    known = {kind.__name__: kind for kind in _subclasses(RegistryError)}
    kind = next((known[name] for name in fault.kinds if name in known), RegistryError)
    # Bypass `__init__`: each error class has its own arguments, and the text is already built.
    error = kind.__new__(kind)
    error.args = (fault.text,)
    vars(error).update(fault.fields)
    return error


def _encodable(text: str) -> str:
    """Replace what UTF-8 cannot encode, because every error must reach the caller."""
    return text.encode("utf-8", "replace").decode()


def _subclasses(kind: type[RegistryError]) -> Iterator[type[RegistryError]]:
    yield kind
    for below in kind.__subclasses__():
        yield from _subclasses(below)
