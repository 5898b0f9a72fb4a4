"""Timings and limits of the SWIM layer, and the profiles that pools use.

Source: gossip.md, section 14.
"""

import msgspec

from registry.membership.swim.wire import Versions
from registry.values.text.durations import SECOND_MS


class SwimConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Timings and limits of failure detection and gossip. The defaults suit a LAN."""

    probe_interval_ms: int = SECOND_MS
    #: How long to wait for a direct ack before other nodes are asked to ping.
    probe_timeout_ms: int = 500
    indirect_checks: int = 3
    suspicion_mult: int = 4
    suspicion_max_timeout_mult: int = 6
    awareness_max: int = 8
    gossip_interval_ms: int = 200
    gossip_nodes: int = 3
    #: A node that was declared dead still gets gossip for this long, so that it can refute.
    gossip_to_the_dead_ms: int = 30 * SECOND_MS
    retransmit_mult: int = 4
    push_pull_interval_ms: int = 30 * SECOND_MS
    stream_timeout_ms: int = 10 * SECOND_MS
    #: With its checksum and the headers of UDP and IPv6, a full packet fits an MTU of 1,280 bytes.
    #: Consul fills 1,400 bytes, but then compresses them.
    packet_bytes_max: int = 1227
    #: Also ping by TCP if a ping by UDP is not answered.
    stream_ping: bool = True
    #: After this time another address may claim the name of a dead node; 0 is never.
    dead_node_reclaim_ms: int = 0
    verifies_incoming: bool = True
    encrypts_outgoing: bool = True
    versions: Versions = Versions()


#: The LAN settings are for the agents of one datacenter, the WAN settings for all servers.
LAN_SWIM = SwimConfig(dead_node_reclaim_ms=30 * SECOND_MS)
WAN_SWIM = SwimConfig(
    probe_interval_ms=5 * SECOND_MS,
    probe_timeout_ms=3 * SECOND_MS,
    suspicion_mult=6,
    gossip_interval_ms=500,
    gossip_to_the_dead_ms=60 * SECOND_MS,
    push_pull_interval_ms=60 * SECOND_MS,
    stream_timeout_ms=30 * SECOND_MS,
    dead_node_reclaim_ms=30 * SECOND_MS,
)
