"""When a leader commits, no earlier leader still has a lease (I-15)."""

from simulation.checks.base import Check
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.consensus import CoreState, has_lease


class Leases(Check):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._leaders: dict[Agent, None] = {}  # each server that has ever led

    def stepped(self, server: Agent, before: CoreState, after: CoreState) -> None:
        cluster = self.cluster
        if not after.is_leader or after.commit_index == before.commit_index:
            return
        self._leaders[server] = None
        if cluster.scheduler.now_s <= cluster.leases_void_until_s:
            return
        for other in self._leaders:
            if other is server or not other.has_consensus or not other.driver.is_leader:
                continue
            driver = other.driver
            if driver.term < after.term and driver.cluster_id == server.driver.cluster_id:
                cluster.scheduler.counts["leases of deposed leaders checked"] += 1
                if has_lease(driver, other.monotonic()):
                    cluster.fail("one lease", f"{server.name} commits in the lease of {other.name}")
