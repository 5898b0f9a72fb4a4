"""Starts a full sync when the catalog may have lost this node's records, and reports to the leader.

It also follows the drains and weights of this node's instances, for `/v1/agent/health/service`.
`registry.server.cluster.agent_syncs` is the leader's side.
"""

import asyncio
import logging
import random
from collections.abc import Callable
from dataclasses import dataclass

from registry.agent.local.anti_entropy import AntiEntropy
from registry.agent.local.state import LocalState
from registry.agent.protocols import Backend
from registry.calls.syncs import (
    TEXT_MAX,
    AgentProof,
    Epoch,
    OwnRecordsCall,
    SyncReportCall,
    TokenKind,
    spread_s,
)
from registry.errors import RegistryError, Rejected, Unavailable
from registry.runtime.backoff import retry_pause_s
from registry.runtime.tasks import task_group
from registry.values.telemetry.publisher import Publisher

logger = logging.getLogger("registry.agent")

#: If the leader does not know this agent, retry quickly this many times: gossip may only be late.
QUICK_RETRIES = 20

#: After this many refused reports the agent runs a full sync, because a leader that does not know
#: the agent may also lack its records.
SYNC_AT_REFUSALS = 4

#: If the leader knows no agents, about this many agents send it their member lists in each round.
INTRODUCERS = 3

#: Pause after fetching this node's changed drains and weights. Each fetch makes the leader read all
#: records of the node.
ADJUSTMENTS_PAUSE_S = 1.0


@dataclass(eq=False)
class SyncReports:
    sync: AntiEntropy
    backend: Backend
    proof: AgentProof
    cluster_size: Callable[[], int]
    rng: random.Random
    local: LocalState
    tokens: Callable[[], dict[TokenKind, str]] = dict
    former_index: Callable[[], int] = int
    refusal: Callable[[], str] = str

    def __post_init__(self) -> None:
        #: Publishes when the leader does not know this agent, which should then send its member
        #: list to a server.
        self.is_unknown = Publisher[None]()
        self._refusals = 0

    async def run(self) -> None:
        synced = Epoch()
        failures = 0
        while True:
            try:
                epoch = await self._report(synced)
                if epoch != synced:
                    await self._read_adjustments(epoch)
            except RegistryError as error:
                logger.debug("could not report a sync: error=%s", error)
                if isinstance(error, Rejected) and self._is_introducer():
                    self.is_unknown.publish(None)
                is_outage = isinstance(error, Unavailable)
                self._refusals += not is_outage
                if isinstance(error, Rejected) and self._refusals == SYNC_AT_REFUSALS:
                    await self._wait_for_turn()
                    self.sync.trigger_full()
                is_quick = is_outage or self._refusals < QUICK_RETRIES
                await asyncio.sleep(retry_pause_s(failures, self.rng, is_outage=is_quick))
                failures += 1
                continue
            failures = self._refusals = 0
            if epoch.needs_sync_after(synced):
                concerns_all = epoch.id != synced.id
                if concerns_all:
                    await self._wait_for_turn()
                await self.sync.next_full(at_once=concerns_all)
            elif epoch != synced:
                await asyncio.sleep(ADJUSTMENTS_PAUSE_S)
            synced = epoch

    async def _wait_for_turn(self) -> None:
        await asyncio.sleep(self.rng.uniform(0, spread_s(self.cluster_size())))

    def _is_introducer(self) -> bool:
        return self.rng.random() * self.cluster_size() < INTRODUCERS

    async def _read_adjustments(self, epoch: Epoch) -> None:
        if not epoch.adjusted_index:
            for name in sorted(self.local.adjustments.keys() & self.local.services.keys()):
                text = "the servers may have lost a drain or a weight: service=%s was=%s"
                logger.warning(text, name, self.local.adjustments[name])
            return self.local.take_adjustments({})
        found = await self.backend.ask(OwnRecordsCall(proof=self.proof), "")
        return self.local.take_adjustments(found.adjustments)

    async def _report(self, synced: Epoch) -> Epoch:
        """Tell the leader which `Epoch` of the catalog we last synced with, and wait for a new one.

        If the list of records that cannot be synced changes meanwhile, this returns `synced` at
        once, so that the caller sends a new report.
        """
        self.sync.blocked_changed.clear()
        call = SyncReportCall(
            proof=self.proof,
            synced=synced,
            blocked=self.sync.blocked,
            failed_watches=self.sync.failed_watches,
            pending_restart=self.sync.pending_restart,
            tokens=self.tokens(),
            former_index=self.former_index(),
            refusal=self.refusal()[:TEXT_MAX],
        )
        async with task_group() as group:
            asking = group.create_task(self.backend.ask(call, ""))
            news = group.create_task(self.sync.blocked_changed.wait())
            await asyncio.wait((asking, news), return_when=asyncio.FIRST_COMPLETED)
            asking.cancel()
            news.cancel()
        return synced if asking.cancelled() else asking.result()
