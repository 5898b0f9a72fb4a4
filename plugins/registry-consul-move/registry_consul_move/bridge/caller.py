"""Identifies the Consul client agent at the other end of a connection."""

import msgspec

from .memory import Memory


class ConsulClient(msgspec.Struct, frozen=True):
    """The client that makes a call. Permissions come only from its token, never its certificate."""

    address: str  # its IP address
    memory: Memory
