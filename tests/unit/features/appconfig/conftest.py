from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from support.access.guarded import Guarded, guarded_agent
from support.leaks.cluster import new_key, write_keys


@pytest.fixture
async def agent(tmp_path: Path) -> AsyncIterator[Guarded]:
    """An agent with access control, which can store secrets."""
    async with guarded_agent(secrets={"key_file": write_keys(tmp_path / "k", new_key())}) as agent:
        yield agent
