"""Writes this node's network coordinate to the catalog, where `near=` and `rtt` read it.

Gossip computes coordinates and changes them all the time. The catalog gets them at intervals, and
the total write rate of the cluster is limited.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable

from registry.agent.facade import Backend
from registry.errors import RegistryError
from registry.state.base import ReadOptions
from registry.state.catalog.coordinates import GetCoordinates, NodeCoordinate, UpdateCoordinates
from registry.values.coordinates import Coordinate

logger = logging.getLogger("registry.agent")

#: Pause while the catalog does not have the node yet, and so cannot store its coordinate.
RETRY_SECONDS = 1.0


class CoordinateSync:
    """Writes this node's coordinate if the catalog has a different one.

    Args:
        own: returns the current coordinate.
        interval_s: shortest time between two comparisons.
        rate: updates per second of all nodes together.
        cluster_size: returns the number of nodes that share this rate.
    """

    def __init__(
        self,
        backend: Backend,
        *,
        node: str,
        datacenter: str,
        own: Callable[[], Coordinate],
        interval_s: float,
        rate: float,
        cluster_size: Callable[[], int],
        chance: random.Random | None = None,
    ) -> None:
        self._backend, self._node, self._own = backend, node, own
        self._options = ReadOptions(datacenter=datacenter)
        self._interval_s, self._rate, self._cluster_size = interval_s, rate, cluster_size
        self._chance = chance or random.Random()

    async def run(self) -> None:
        """Update the catalog until cancelled; retry after errors."""
        while True:
            try:
                stored = await self.send()
            except RegistryError as problem:
                logger.debug("coordinate was not written: error=%s", problem)
                stored = False
            await asyncio.sleep(self.pause_s() if stored else RETRY_SECONDS)

    def pause_s(self) -> float:
        """Return seconds until the next comparison, at random, so that nodes do not write in
        step."""
        interval = max(self._interval_s, self._cluster_size() / self._rate)
        return interval * (1 + self._chance.random())

    async def send(self) -> bool:
        """Write the coordinate if it differs. Returns whether the catalog has it now.

        The catalog stores no coordinates of unknown nodes. Raises `RegistryError` if no server
        answers.
        """
        own = self._own()
        if await self._known() == own:
            return True
        update = NodeCoordinate(node=self._node, coord=own)
        await self._backend.write(UpdateCoordinates(updates=(update,)))
        return await self._known() == own

    async def _known(self) -> Coordinate | None:
        found = await self._backend.read(GetCoordinates(node=self._node), self._options)
        return next((each.coord for each in found.value if not each.segment), None)
