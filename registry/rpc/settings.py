"""The timeouts and limits of the RPC listener."""

import msgspec

from registry.rpc.security import RpcSecurity
from registry.rpc.stream import ConnectionLimits

#: A server accepts this many times as many concurrent calls as one agent may send.
CALLS_SCALE = 2


class RpcServerSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The timeouts and limits of incoming connections. Times are in seconds."""

    handshake_timeout_s: float = 5.0
    #: A caller that is silent for this long counts as gone, since callers ping every few seconds.
    silence_max_s: float = 30.0
    connections_per_address_max: int = 100  # 0 or less: no limit
    #: If a request takes longer than this to arrive, its connection is closed. Otherwise a caller
    #: could hold on to the buffer's memory by sending a byte now and then.
    frame_timeout_s: float = 30.0
    #: Memory limits for partly received requests, and for answers that wait for a slow reader. They
    #: are shared by all callers except verified servers.
    unfinished_bytes_max: int = 64 << 20
    unsent_bytes_max: int = 256 << 20
    limits: ConnectionLimits = msgspec.field(default_factory=ConnectionLimits)
    security: RpcSecurity | None = None
    #: The only methods that a caller may use while it has no certificate (`auto_encrypt`).
    applicant_methods: tuple[str, ...] = ()
