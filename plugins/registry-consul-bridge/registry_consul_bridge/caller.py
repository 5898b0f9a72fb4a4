"""The client agent of a connection."""

from __future__ import annotations

import msgspec


class Caller(msgspec.Struct, frozen=True):
    """The source of a call, and what TLS has proved about it. It never counts as a server."""

    address: str  # its IP address
    is_encrypted: bool = False
    #: Whether it has shown a certificate that this server trusts.
    is_verified: bool = False
