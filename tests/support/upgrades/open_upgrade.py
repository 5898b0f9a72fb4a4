"""Servers in the test's process whose data has the feature level of an older version."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractContextManager, asynccontextmanager
from typing import Any
from unittest.mock import AsyncMock, patch

from registry.server.writing.levels import FeatureLevels
from support.access.guarded import Guarded, guarded_agent


def founded_at(level: int) -> AbstractContextManager[object]:
    """Clusters that begin in this block have this level, as if an old version had founded them."""
    return patch.object(FeatureLevels, "first_level", AsyncMock(return_value=level))


@asynccontextmanager
async def upgraded_agent(level: int, *args: Any, **config: Any) -> AsyncIterator[Guarded]:
    """Like `guarded_agent`, with an open upgrade from this level."""
    with founded_at(level):
        async with guarded_agent(*args, **config) as agent:
            yield agent
