"""The settings of both gossip layers for each kind of pool in tests (gossip.md, section 14)."""

from dataclasses import dataclass

from msgspec.structs import replace

from registry.membership.serf.config import SerfConfig
from registry.membership.swim.config import LAN_SWIM, WAN_SWIM, SwimConfig
from registry.values.text.durations import HOUR_MS


@dataclass(frozen=True, slots=True)
class Profile:
    swim: SwimConfig
    serf: SerfConfig


#: For agents of one datacenter, and for a single agent in development mode.
CONSUL_LAN = Profile(LAN_SWIM, SerfConfig())
CONSUL_DEV = Profile(
    replace(
        LAN_SWIM,
        probe_interval_ms=100,
        probe_timeout_ms=100,
        suspicion_mult=3,
        gossip_interval_ms=100,
    ),
    SerfConfig(),
)

_SERF_AGENT = SerfConfig(
    protocol=5,
    leave_propagate_delay_ms=1000,
    reconnect_timeout_ms=24 * HOUR_MS,
)

#: The profiles of the Serf agent for a WAN and for one machine.
SERF_WAN = Profile(replace(WAN_SWIM, gossip_nodes=4, dead_node_reclaim_ms=0), _SERF_AGENT)
SERF_LOCAL = Profile(
    SwimConfig(
        probe_timeout_ms=200,
        indirect_checks=1,
        suspicion_mult=3,
        gossip_interval_ms=100,
        gossip_to_the_dead_ms=15_000,
        retransmit_mult=2,
        push_pull_interval_ms=15_000,
        stream_timeout_ms=1000,
    ),
    _SERF_AGENT,
)
