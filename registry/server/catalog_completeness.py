"""Whether reads of this server's catalog must wait, and how the servers notice a loss of data.

After a loss of data the catalog is incomplete until the agents have registered again. The
state records this (`registry.state.data_loss`), but may not know it yet if this server has started
blank, was recovered by `peers.json`, or was called by an agent of a former cluster. The server then
asks the leader, which records the loss if there was one. Until this server has applied the leader's
answer, it treats the catalog as incomplete.

A server that starts with its data neither asks nor waits.
"""

import asyncio
import itertools
import time
from dataclasses import dataclass
from functools import partial

from registry.calls.syncs import CheckLossCall
from registry.errors import CatalogCold, NoLeader, NotLeader, RegistryError, StorageError
from registry.rpc.stream import Hello
from registry.runtime.backoff import OUTAGE
from registry.runtime.tasks import is_set_within
from registry.server.consensus import ClusterConsensus
from registry.server.peers.forwarder import Forwarder
from registry.state.base import WriteCommand
from registry.state.catalog.records import COMPLETE_TOPIC
from registry.state.cluster import cluster_identity
from registry.state.data_loss import MarkIncomplete, last_loss
from registry.state.machine import StateMachine
from registry.state.topics import ALL, Topic

#: A caller's claim to come from a former cluster cannot be verified. So it is believed only for
#: this long after a blank start or a restore.
REBUILD_S = 600.0

#: How often a follower checks whether it has reached the leader's index. It polls, because some log
#: entries wake no waiter.
_BEHIND_S = 0.05


@dataclass(eq=False)
class CatalogCompleteness:
    """Knows whether this server must treat the catalog as incomplete. Needs `run` in a task."""

    machine: StateMachine
    consensus: ClusterConsensus
    forwarding: Forwarder
    propose: WriteCommand
    #: Whether `peers.json` was applied at this start. Reset once the leader has checked for a loss.
    is_recovered: bool
    #: A `-dev` server always starts empty, which does not count as a loss of data.
    is_dev: bool = False

    def __post_init__(self) -> None:
        is_blank = not cluster_identity(self.machine.reader).id
        self._rebuild_ends_s = time.monotonic() + (REBUILD_S if is_blank else 0)
        self._lost_indexes_end_s = time.monotonic() + (0 if self.is_dev else REBUILD_S)
        self._loss = last_loss(self.machine.reader)
        self._former_cluster = ""
        self._must_ask = asyncio.Event()
        if is_blank or self.is_recovered:
            self._must_ask.set()
        self.is_incomplete = self._loss.is_incomplete or self._must_ask.is_set()
        #: If a restore has left the catalog incomplete, the monotonic time of that restore.
        self.restored_at_s: float | None = None
        #: Cleared when an agent reveals that this cluster replaces an earlier one whose data was
        #: lost. Set again once the leader has been told.
        self._has_told_leader = asyncio.Event()
        self._has_told_leader.set()
        self.machine.topics.listen(self._state_changed)

    def _state_changed(self, topics: frozenset[Topic]) -> None:
        if ALL not in topics and COMPLETE_TOPIC not in topics:
            return
        before, self._loss = self._loss, last_loss(self.machine.reader)
        if self._loss.index != before.index:
            self._lost_indexes_end_s = time.monotonic() + REBUILD_S
        if self._loss.cause == "restore" and self._loss.index != before.index:
            self._rebuild_ends_s = time.monotonic() + REBUILD_S
            self.restored_at_s = time.monotonic()
        if not (self._loss.is_incomplete and self._loss.cause == "restore"):
            self.restored_at_s = None
        self.is_incomplete = self._loss.is_incomplete or self._must_ask.is_set()

    def may_follow_loss(self) -> bool:
        """Whether this server started or the cluster lost data so recently that clients may still
        hold higher indexes than ours."""
        return time.monotonic() < self._lost_indexes_end_s

    def agent_called(self, hello: Hello) -> None:
        cluster = hello.former_cluster or hello.cluster
        if not (hello.server_id or self._former_cluster) and self._reveals_rebuild(cluster):
            self._former_cluster = cluster
            self._must_ask.set()
            self._has_told_leader.clear()
            self.machine.topics.publish(frozenset({ALL}))  # drops the cached answers

    def _reveals_rebuild(self, cluster: str) -> bool:
        if time.monotonic() >= self._rebuild_ends_s or self._loss.cause == "rebuild":
            return False
        return cluster not in ("", cluster_identity(self.machine.reader).id)

    async def before_forwarding(self) -> None:
        """Hold a read back while we know of a loss of data that the leader has not heard of yet.
        The leader would answer from an incomplete catalog."""
        if self._has_told_leader.is_set():
            return
        if not await is_set_within(self._has_told_leader, self.forwarding.hold_timeout_s):
            raise CatalogCold if self.consensus.leader_id else NoLeader

    async def run(self, token: str) -> None:
        while True:
            await self._must_ask.wait()
            call = CheckLossCall(former_cluster=self._former_cluster)
            try:
                index = await self._ask_leader(call, token)
            except NotLeader:
                return  # the server stops
            while self.machine.applied_index < index:
                with self.machine.topics.waiting((ALL,)) as replaced:
                    await is_set_within(replaced.event, _BEHIND_S)
            # If an agent has reported another former cluster meanwhile, the loop asks again.
            if self._former_cluster == call.former_cluster:
                self._former_cluster = ""
                self.is_recovered = False
                self._must_ask.clear()
                self._has_told_leader.set()
                self.machine.topics.publish(frozenset({COMPLETE_TOPIC}))

    async def _ask_leader(self, call: CheckLossCall, token: str) -> int:
        retries = itertools.count()
        while True:
            await self.consensus.wait_for_leader()
            try:
                here = partial(self.check_loss, call)
                return await self.forwarding.to_leader(call, here, token=token)
            except StorageError:
                raise
            except RegistryError:
                await asyncio.sleep(OUTAGE.pause_s(next(retries)))

    async def check_loss(self, call: CheckLossCall) -> int:
        """On the leader: record a loss of data if the call reveals one. Raises `NotLeader`."""
        await self.consensus.read_barrier(False)
        if self._reveals_rebuild(call.former_cluster):
            await self.propose(MarkIncomplete(cause="rebuild"))
        elif self.is_recovered:
            await self.propose(MarkIncomplete(cause="recovery"))
            self.is_recovered = False
        return self.machine.applied_index
