"""Writes this node's network coordinate to the catalog, where `near=` and `rtt` read it.

Gossip computes coordinates and changes them all the time, but mostly by the noise of measurements.
Each write is a Raft entry, with a sync on every server's disk. So an agent compares its coordinate
with the catalog's at intervals, and writes only a missing one or a large move at once. Small moves
wait, and the longer the larger the cluster is.
"""

import asyncio
import logging
import math
import random
from collections.abc import Callable

import msgspec

from registry.acl.denials import explained
from registry.agent.protocols import Backend
from registry.enums import ReadMode
from registry.errors import PermissionDenied, RegistryError
from registry.runtime.backoff import Backoff
from registry.state.base import ReadOptions
from registry.state.catalog.coordinates import GetCoordinates, NodeCoordinate, UpdateCoordinates
from registry.values.coordinates import Coordinate

logger = logging.getLogger("registry.agent")

#: Pause while the catalog does not have the node yet, and so cannot store its coordinate.
RETRY_SECONDS = 1.0

#: A move is large if it can change a round-trip time by more than this many seconds, plus this
#: share of the distance from the origin. Slow links have more noise, and their nodes lie far out.
#: On busy hosts, noise alone moves a coordinate by several milliseconds.
LARGE_MOVE_S, LARGE_MOVE_SHARE = 0.01, 0.1

#: All nodes together write at most this many small moves per second.
SMALL_MOVES_PER_S = 0.4

#: An agent writes this many coordinates however little they have moved. The first ones rest on too
#: few measurements to tell zones apart.
FIRST_WRITES = 3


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
        now_s = asyncio.get_running_loop().time
        refresh_at_s, refreshes = -math.inf, 0
        while True:
            try:
                is_due = now_s() >= refresh_at_s
                stored = await self.send(also_small_move=is_due)
                was_denied = False
                if stored and is_due:
                    refreshes += 1
                    if refreshes >= FIRST_WRITES:
                        wait_s = self._spread(self.cluster_size() / SMALL_MOVES_PER_S)
                        refresh_at_s = now_s() + wait_s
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
        """Return the pause until the next comparison."""
        return self._spread(max(self.interval_s, self.cluster_size() / self.rate))

    def _spread(self, seconds: float) -> float:
        """Return up to twice as long, at random, so that the nodes do not write together."""
        return seconds * (1 + self.rng.random())

    async def send(self, *, also_small_move: bool = True) -> bool:
        """Write the coordinate if that is needed. Returns False if the catalog did not store it.

        The catalog stores no coordinates of unknown nodes. Raises `RegistryError` if no server
        answers.
        """
        own = self.own()
        # Any server may answer: an old answer only causes one needless write.
        known = await self._known("stale")
        if known == own or (known and not also_small_move and not _is_large_move(known, own)):
            return True
        update = NodeCoordinate(node=self.node, coord=own)
        await self.backend.write(UpdateCoordinates(updates=(update,)), self.token())
        return await self._known("default") == own

    async def _known(self, mode: ReadMode) -> Coordinate | None:
        options = ReadOptions(datacenter=self.datacenter, mode=mode)
        found = await self.backend.read(GetCoordinates(node=self.node), options, self.token())
        return next((each.coord for each in found.value if not each.segment), None)


def _is_large_move(old: Coordinate, new: Coordinate) -> bool:
    if not old.is_valid:  # anybody who may write the node can store such a coordinate
        return True
    change_s = math.dist(old.vec, new.vec) + abs(old.height - new.height)
    change_s += abs(old.adjustment - new.adjustment)
    return change_s > LARGE_MOVE_S + LARGE_MOVE_SHARE * new.raw_distance(Coordinate())
