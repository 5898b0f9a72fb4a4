"""The client agent of a connection."""

from __future__ import annotations

import msgspec

from .memory import Memory


class Caller(msgspec.Struct, frozen=True):
    """The source of a call. Only the token of a call gives permissions, never a certificate."""

    address: str  # its IP address
    memory: Memory
