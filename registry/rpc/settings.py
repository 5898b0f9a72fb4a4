"""The limits of the accepting side."""

from __future__ import annotations

import msgspec

from registry.rpc.security import RpcSecurity
from registry.rpc.stream import ConnectionLimits

#: An acceptor allows this many times the calls that one agent sends.
CALLS_SCALE = 2


class RpcServerSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Times in seconds."""

    handshake_timeout_s: float = 5.0
    #: A caller that was silent for this long is gone, as callers ping every few seconds.
    silence_max_s: float = 30.0
    connections_per_address_max: int = 100  # 0 or less: no limit
    #: A request that takes longer to arrive ends its connection. Otherwise a caller could occupy
    #: the memory for as long as it sends a byte now and then.
    frame_timeout_s: float = 30.0
    #: Limits for all unidentified callers together: requests that have partly arrived, and answers
    #: that wait for a slow reader.
    unfinished_bytes_max: int = 64 << 20
    unsent_bytes_max: int = 256 << 20
    limits: ConnectionLimits = msgspec.field(default_factory=ConnectionLimits)
    security: RpcSecurity | None = None
    #: The only methods that applicants for a certificate may call.
    applicant_methods: tuple[str, ...] = ()
