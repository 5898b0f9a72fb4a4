"""Reads the errors that a server of version 0.11 tells apart only by their text.

Delete this module when `OLDEST_LEVEL` is above 3.
"""

from __future__ import annotations

from registry.errors import NoLeader, RegistryError, Rejected, ServersFrozen, UnknownMethod

_FROZEN = "No cluster leader: an operator has frozen these servers; see `registry status`"


def exact_kind(kind: type[RegistryError], text: str) -> type[RegistryError]:
    """Return the class that this version raises where 0.11 raises `kind` with `text`."""
    if kind is NoLeader and text == _FROZEN:
        return ServersFrozen
    if kind is Rejected and text.startswith("unknown RPC method "):
        return UnknownMethod
    return kind
