"""The gauges of a server: leadership, the log, the health of the cluster and its size."""

import asyncio
import math
import time
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING

from registry.agent.telemetry.metrics import Metrics
from registry.agent.telemetry.slow_collector import WAIT_S, SlowCollector
from registry.agent.telemetry.state_counts import INSTANCES_GAUGE, StateCounts, StateGauge
from registry.calls.cluster import ClusterHealth, HealthCall
from registry.errors import RegistryError
from registry.server.consensus import log_status
from registry.server.long_reads import read_on_snapshot
from registry.server.peers.members import server_of
from registry.storage.store import Reader
from registry.values.members import MemberStatus

if TYPE_CHECKING:  # client agents do not load the server
    from registry.server.server import Server


#: Measures a snapshot of the state, in the background.
MeasureState = Callable[[Reader], Iterable[StateGauge]]


class ServerGauges:
    """Registers the collectors of a server's gauges with `Metrics`."""

    def __init__(self, server: Server, metrics: Metrics, measures: Sequence[MeasureState]) -> None:
        self._server = server
        self._metrics = metrics
        self._measures = measures
        self._datacenter = server.settings.facts.datacenter
        self._state = StateCounts(self._datacenter)
        #: On a follower: the leader's id, and the cluster health that this leader last reported.
        self._reported: tuple[str, ClusterHealth] | None = None
        self._counted_index = -1
        self._shown_instances = self._state.instances
        metrics.collectors += [self._set_consensus, self._set_health, self._set_members]
        metrics.collectors.append(self._set_comparison)
        metrics.slow_collectors += [SlowCollector(self._ask_leader), SlowCollector(self._count)]

    def _set_consensus(self, metrics: Metrics) -> None:
        server = self._server
        driver = self._server.driver
        driver.set_gauges()
        metrics.gauge("server.isLeader", int(driver.is_leader))
        metrics.gauge("server.hasLeader", int(bool(driver.leader_id)))
        metrics.gauge("server.feature_level", server.machine.cluster_level)
        metrics.gauge("raft.last_index", driver.last_index)
        metrics.gauge("raft.applied_index", driver.applied_index)
        metrics.gauge("rpc.queries_blocking", server.reads.blocking)
        server.subscriptions.set_gauges(metrics)
        metrics.gauge("session_ttl.active", len(server.sessions.timers) if driver.is_leader else 0)
        log = log_status(driver)
        # Also set the gauges after a migration back to Raft, or `in_use` would stay at 1.
        if log.is_on_engine or driver.configuration.log_generation.number:
            metrics.gauge("log_engine.in_use", float(log.is_on_engine))
            metrics.gauge("log_engine.available", float(log.available))
            metrics.gauge("log_engine.serving", float(log.serving))
            metrics.gauge("log_engine.warnings", len(log.warnings))
            metrics.gauge("log_engine.failures", log.failures)
            metrics.gauge("log_engine.epoch", log.epoch)

    def _set_health(self, metrics: Metrics) -> None:
        """Set the health gauges from the leader's report. Without a leader they show unhealthy."""
        driver = self._server.driver
        health = None
        if driver.is_leader:
            report = self._server.autopilot.report()
            health = ClusterHealth(report.healthy, report.failure_tolerance)
        elif not driver.leader_id:
            health = ClusterHealth(healthy=False, failure_tolerance=0)
        elif self._reported is not None and self._reported[0] == driver.leader_id:
            health = self._reported[1]
        tolerance = health.failure_tolerance if health else math.nan
        metrics.gauge("autopilot.healthy", int(health.healthy) if health else math.nan)
        metrics.gauge("autopilot.failure_tolerance", tolerance)

    def _set_comparison(self, metrics: Metrics) -> None:
        found = [each.finding for each in self._server.comparer.verdicts()]
        oldest_ms = min((each.comparison.at_ms for each in found), default=0)
        age_s = max(0.0, time.time() - oldest_ms / 1000) if oldest_ms else math.nan
        metrics.gauge("state.differing_servers", sum(bool(each.tables) for each in found))
        metrics.gauge("state.comparison_age", age_s)

    async def _ask_leader(self) -> None:
        server = self._server
        leader = self._server.driver.leader_id
        reported = None
        if not server.driver.is_leader and (address := server.peers.address_of(leader)):
            try:
                async with asyncio.timeout(WAIT_S):
                    reported = leader, await server.peers.ask_at(address, HealthCall())
            except RegistryError, TimeoutError:
                reported = None
        self._reported = reported

    def _set_members(self, metrics: Metrics) -> None:
        members = self._server.members.pool.members()
        alive = [each for each in members if each.status is MemberStatus.ALIVE]
        failed = sum(each.status is MemberStatus.FAILED for each in members)
        servers = sum(server_of(member) is not None for member in alive)
        metrics.gauge("members.servers", servers, datacenter=self._datacenter)
        metrics.gauge("members.clients", len(alive) - servers, datacenter=self._datacenter)
        metrics.gauge("members.failed", failed, datacenter=self._datacenter)

    async def _count(self) -> None:
        machine = self._server.machine
        if (index := machine.applied_index) == self._counted_index:
            return
        with_lists = machine.lists.at_present()

        def measure(reader: Reader) -> list[StateGauge]:
            measures = self._state.measure, *self._measures
            return [gauge for each in measures for gauge in each(with_lists(reader))]

        gauges = await read_on_snapshot(machine.snapshot(), measure)
        self._counted_index = index
        if self._state.instances is not self._shown_instances:
            self._shown_instances = self._state.instances
            self._metrics.replace_gauge(INSTANCES_GAUGE, self._shown_instances)
        for name, value, labels in gauges:
            self._metrics.gauge(name, value, datacenter=self._datacenter, **labels)
