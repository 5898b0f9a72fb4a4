"""Starts a full sync whenever the catalog may have lost records of this node, and reports its end.

`registry.server.cluster.agent_syncs` is the leader's side.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable
from dataclasses import dataclass

from registry.agent.local.anti_entropy import AntiEntropy
from registry.agent.protocols import Backend
from registry.calls.syncs import AgentProof, Epoch, SyncReportCall, spread_s
from registry.errors import RegistryError, ServerTooOld, Unavailable
from registry.runtime.backoff import retry_pause_s
from registry.runtime.tasks import task_group

logger = logging.getLogger("registry.agent")

#: This many refusals in a row are retried quickly: the leader's gossip may only be late.
QUICK_RETRIES = 20


@dataclass(eq=False)
class SyncReports:
    sync: AntiEntropy
    backend: Backend
    proof: AgentProof
    cluster_size: Callable[[], int]
    rng: random.Random

    def __post_init__(self) -> None:
        self._refusals = 0

    def leader_announced(self) -> None:
        """Follow this hint of gossip only if the servers take no reports, as those of 1.0."""
        if self._refusals:
            self.sync.trigger_full()

    async def run(self) -> None:
        synced, failures = Epoch(), 0
        while True:
            try:
                epoch = await self._report(synced)
            except RegistryError as error:
                logger.debug("could not report a sync: error=%s", error)
                is_outage = isinstance(error, Unavailable) and not isinstance(error, ServerTooOld)
                self._refusals += not is_outage
                is_quick = is_outage or self._refusals < QUICK_RETRIES
                await asyncio.sleep(retry_pause_s(failures, self.rng, is_outage=is_quick))
                failures += 1
                continue
            failures = self._refusals = 0
            if epoch != synced:
                concerns_all = epoch.id != synced.id
                if concerns_all:
                    await asyncio.sleep(self.rng.uniform(0, spread_s(self.cluster_size())))
                await self.sync.next_full(at_once=concerns_all)
                synced = epoch

    async def _report(self, synced: Epoch) -> Epoch:
        """Return the leader's epoch, or `synced` as soon as there is more to report."""
        self.sync.blocked_changed.clear()
        call = SyncReportCall(proof=self.proof, synced=synced, blocked=self.sync.blocked)
        async with task_group() as group:
            asking = group.create_task(self.backend.ask(call))
            news = group.create_task(self.sync.blocked_changed.wait())
            await asyncio.wait((asking, news), return_when=asyncio.FIRST_COMPLETED)
            asking.cancel()
            news.cancel()
        return synced if asking.cancelled() else asking.result()
