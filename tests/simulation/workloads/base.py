"""The methods of a workload."""

from abc import ABC, abstractmethod

from simulation.cluster.cluster import Cluster


class Workload(ABC):
    #: Its share of the steps, relative to the other workloads.
    weight = 1
    #: Whether its promises hold if an earlier state returns at any time.
    survives_restores = False

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.rng = cluster.scheduler.rng(type(self).__name__)

    async def prepare(self) -> None:  # noqa: B027 - most workloads need nothing
        """Called once, when the cluster works and before the first fault."""

    @abstractmethod
    async def step(self) -> None:
        """Make a few requests. Several steps may run at the same time."""

    @abstractmethod
    async def verify(self) -> None:
        """Call `cluster.fail` for a violation. All steps have ended, and the cluster works."""
