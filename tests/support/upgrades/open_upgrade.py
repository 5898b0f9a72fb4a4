"""Servers in the test's process whose data has the feature level of an older version."""

from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from typing import Any
from unittest.mock import AsyncMock, patch

from registry.server.writes.levels import FeatureLevels
from registry.state.level import FEATURE_LEVEL
from support.access.guarded import Guarded, guarded_agent


@contextmanager
def founded_at(level: int) -> Iterator[None]:
    """Clusters that begin in this block have this level, as if an old version had founded them."""
    first_level = AsyncMock(return_value=level)
    with patch.object(FeatureLevels, "first_level", first_level):
        yield


def as_next_version() -> AbstractContextManager[object]:
    """Agents that start in this block pretend to have the next feature level."""
    return patch("registry.state.level.FEATURE_LEVEL", FEATURE_LEVEL + 1)


@asynccontextmanager
async def upgraded_agent(*args: Any, **config: Any) -> AsyncIterator[Guarded]:
    """Like `guarded_agent`, with an open upgrade from this version to a pretended next one."""
    with as_next_version(), founded_at(FEATURE_LEVEL):
        async with guarded_agent(*args, **config) as agent:
            yield agent
