"""Writing this node's coordinate to the catalog."""

import asyncio
import random

import pytest
from msgspec.structs import replace

from registry.agent.gossip.coordinates import CoordinateSync
from registry.state.base import Command, ReadOptions
from registry.state.catalog.commands import Register
from registry.state.catalog.coordinates import GetCoordinates
from registry.testing.consensus import InstantBackend
from registry.values.coordinates import Coordinate
from support.timing.waiting import until


class CountingBackend(InstantBackend):
    writes = 0

    async def write(self, command: Command, token: str = "") -> object:
        self.writes += 1
        return await super().write(command)


def sync_of(backend: InstantBackend, places: list[Coordinate], *, size: int = 1) -> CoordinateSync:
    return CoordinateSync(
        backend,
        token=str,
        node="node1",
        datacenter="dc1",
        own=lambda: places[0],
        interval_s=15,
        rate=64,
        cluster_size=lambda: size,
        rng=random.Random(1),
    )


async def stored(backend: InstantBackend) -> list[Coordinate]:
    found = await backend.read(GetCoordinates(node="node1"), ReadOptions())
    return [each.coord for each in found.value]


async def test_a_changed_coordinate_is_written_once_the_node_exists() -> None:
    backend = CountingBackend()
    places = [Coordinate()]
    sync = sync_of(backend, places)
    assert await sync.send() is False, "the catalog does not know the node yet"
    await backend.write(Register(node="node1", address="127.0.0.1"))
    assert await sync.send() is True
    assert await stored(backend) == [Coordinate()]
    before = backend.writes
    assert await sync.send() is True
    assert backend.writes == before, "nothing changed, so nothing is written"
    places[0] = Coordinate(height=0.5)
    assert await sync.send() is True
    assert await stored(backend) == [Coordinate(height=0.5)]


@pytest.mark.parametrize(
    ("old_ms", "new_ms", "is_written"),
    [(2, 8, False), (2, 20, True), (20, 2, True)],
    ids=["noise of a busy host", "a link becomes slow", "the link recovers"],
)
async def test_only_a_move_beyond_noise_is_written_at_once(
    old_ms: int, new_ms: int, is_written: bool
) -> None:
    old, new = Coordinate(height=old_ms / 1000), Coordinate(height=new_ms / 1000)
    backend = InstantBackend()
    await backend.write(Register(node="node1", address="127.0.0.1"))
    await sync_of(backend, [old]).send()
    await sync_of(backend, [new]).send(also_small_move=False)
    assert await stored(backend) == [new if is_written else old]


async def test_the_next_coordinates_do_not_wait_if_the_first_was_late() -> None:
    """An agent that joins long after its start has measured nothing at its first write."""
    backend = CountingBackend()
    places = [Coordinate()]
    sync = replace(sync_of(backend, places, size=1000), interval_s=0.01, rate=1e6)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(sync.run())
        await until(lambda: backend.writes == 1)  # the catalog does not know the node yet
        await backend.write(Register(node="node1", address="127.0.0.1"))
        await until(lambda: backend.writes == 3)
        for writes, height in ((4, 0.0005), (5, 0.001)):
            places[0] = Coordinate(height=height)
            await until(lambda count=writes: backend.writes == count)
            assert await stored(backend) == places
        running.cancel()


def test_large_clusters_write_less_often() -> None:
    small = sync_of(InstantBackend(), [Coordinate()])
    large = sync_of(InstantBackend(), [Coordinate()], size=6400)
    assert 15 <= small.pause_s() <= 30
    assert 100 <= large.pause_s() <= 200
