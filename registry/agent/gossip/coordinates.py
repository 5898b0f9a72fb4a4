"""Writes this node's network coordinate to the catalog, where `near=` and `rtt` read it.

Gossip computes coordinates and changes them all the time. The catalog gets them at intervals, and
the total write rate of the cluster is limited.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable

import msgspec

from registry.acl.denials import explained
from registry.agent.protocols import Backend
from registry.errors import PermissionDenied, RegistryError
from registry.runtime.backoff import Backoff
from registry.state.base import ReadOptions
from registry.state.catalog.coordinates import GetCoordinates, NodeCoordinate, UpdateCoordinates
from registry.values.coordinates import Coordinate

logger = logging.getLogger("registry.agent")

#: Pause while the catalog does not have the node yet, and so cannot store its coordinate.
RETRY_SECONDS = 1.0


class CoordinateSync(msgspec.Struct, frozen=True):
    """Writes this node's coordinate if the catalog has a different one."""

    backend: Backend
    token: Callable[[], str]  # returns the current agent token
    node: str
    datacenter: str
    own: Callable[[], Coordinate]  # returns the current coordinate
    interval_s: float  # shortest time between two attempts to update the catalog
    rate: float  # updates per second of all nodes together
    cluster_size: Callable[[], int]  # returns the number of nodes that share this rate
    rng: random.Random = msgspec.field(default_factory=random.Random)

    async def run(self) -> None:
        """Update the catalog until cancelled; retry after errors."""
        denials = 0
        was_denied = False
        while True:
            try:
                stored = await self.send()
                was_denied = False
            except PermissionDenied as denied:
                level = logging.DEBUG if was_denied else logging.WARNING
                was_denied = True
                logger.log(level, "Coordinate update blocked by ACLs: error=%s", explained(denied))
                # Retry quickly at first: the token may be created soon after the agent's start.
                await asyncio.sleep(Backoff(RETRY_SECONDS, self.pause_s()).pause_s(denials))
                denials += 1
                continue
            except RegistryError as error:
                logger.debug("coordinate was not written: error=%s", error)
                stored = False
            await asyncio.sleep(self.pause_s() if stored else RETRY_SECONDS)

    def pause_s(self) -> float:
        """Return the pause until the next update. It is random, to spread the nodes' writes."""
        interval = max(self.interval_s, self.cluster_size() / self.rate)
        return interval * (1 + self.rng.random())

    async def send(self) -> bool:
        """Write the coordinate if it differs. Returns whether the catalog has it now.

        The catalog stores no coordinates of unknown nodes. Raises `RegistryError` if no server
        answers.
        """
        own = self.own()
        if await self._known() == own:
            return True
        update = NodeCoordinate(node=self.node, coord=own)
        await self.backend.write(UpdateCoordinates(updates=(update,)), self.token())
        return await self._known() == own

    async def _known(self) -> Coordinate | None:
        options = ReadOptions(datacenter=self.datacenter)
        found = await self.backend.read(GetCoordinates(node=self.node), options, self.token())
        return next((each.coord for each in found.value if not each.segment), None)
