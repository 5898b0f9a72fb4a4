"""Settings of the Serf layer: timeouts, sizes and limits.

Source: gossip.md, section 14.
"""

import msgspec

from registry.values.text.durations import HOUR_MS, MINUTE_MS, SECOND_MS

#: The hard limit for user events, whatever is configured. A packet needs room for other messages.
USER_EVENT_BYTES_CEILING = 9 * 1024


class SerfConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Timeouts and size limits of the Serf layer. The defaults are Consul's."""

    protocol: int = 4
    broadcast_timeout_ms: int = 5 * SECOND_MS
    leave_propagate_delay_ms: int = 3 * SECOND_MS
    reap_interval_ms: int = 15 * SECOND_MS
    reconnect_interval_ms: int = 30 * SECOND_MS
    #: How long failed and left members are remembered.
    reconnect_timeout_ms: int = 72 * HOUR_MS
    tombstone_timeout_ms: int = 24 * HOUR_MS
    recent_intent_timeout_ms: int = 5 * MINUTE_MS
    #: Duplicate events and queries are recognized for this many ticks of their Lamport clock.
    event_buffer_size: int = 512
    query_buffer_size: int = 512
    user_event_bytes_max: int = 512
    query_bytes_max: int = 1024
    response_bytes_max: int = 1024
    #: Whether an agent that had left rejoins its pool after a restart.
    rejoins_after_leave: bool = False
