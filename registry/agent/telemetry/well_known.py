"""The series that alerts expect from the start, also if nothing has happened yet.

Without them `absent()` would fire, and `increase()` would miss the first election or failure.
"""

from __future__ import annotations

from registry.agent.telemetry.metrics import Metrics
from registry.config.values import AgentConfig
from registry.state.machine import SCHEMA

_AGENT_COUNTERS = "client.rpc client.rpc.exceeded client.rpc.failed"

_POOL_COUNTERS = """
    serf.member.join serf.member.left serf.member.failed serf.member.update serf.member.flap
    serf.events serf.queries memberlist.msg.alive memberlist.msg.suspect memberlist.msg.dead
    memberlist.degraded.probe memberlist.udp.sent memberlist.udp.received memberlist.tcp.accept
    memberlist.tcp.connect memberlist.tcp.failed
"""
_POOL_TIMERS = "memberlist.probeNode memberlist.pushPullNode"

_SERVER_COUNTERS = """
    raft.apply raft.barrier raft.state.candidate raft.state.leader raft.state.follower
    rpc.accept_conn rpc.request rpc.request_error rpc.query rpc.cross-dc rpc.rate_limit.exceeded
    raft.transition.heartbeat_timeout raft.transition.leader_lease_timeout
"""
_SERVER_TIMERS = """
    raft.commitTime raft.fsm.apply raft.leader.dispatchLog raft.leader.lastContact
    raft.rpc.appendEntries.storeLogs raft.thread.main.saturation raft.thread.fsm.saturation
    raft.rpc.installSnapshot raft.fsm.restore raft.fsm.snapshot raft.snapshot.persist
    raft.snapshot.takeSnapshot leader.barrier leader.reconcile leader.reconcileMember
    rpc.consistentRead session_ttl.invalidate
"""


def declare_well_known(config: AgentConfig, metrics: Metrics) -> None:
    metrics.collectors.append(
        lambda metrics: metrics.gauge("version", 1, version=config.reported_version, pre_release="")
    )
    metrics.declare(_AGENT_COUNTERS.split())
    has_wan = config.server and config.ports.serf_wan > 0
    for network in ("lan", "wan") if has_wan else ("lan",):
        metrics.declare(_POOL_COUNTERS.split(), _POOL_TIMERS.split(), network=network)
    if config.acl.enabled:
        metrics.declare(("acl.token.cache_hit", "acl.token.cache_miss"), ("acl.ResolveToken",))
    if config.server:
        timers = [kind.timer for kind in SCHEMA.commands if kind.timer]
        metrics.declare(_SERVER_COUNTERS.split(), [*_SERVER_TIMERS.split(), *timers])
