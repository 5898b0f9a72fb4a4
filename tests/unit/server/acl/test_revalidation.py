"""Which grants an agent drops after it has asked the servers."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, cast

from registry.server.acl.revalidation import Revalidation
from registry.state.acl.grants import Grant
from registry.state.base import ReadResult
from support.agents.local_agent import running


async def test_only_outdated_grants_are_dropped() -> None:
    held = {each.encode(): Grant(each) for each in ("valid", "revoked", "renewed")}
    dropped = asyncio.Queue[set[bytes]]()

    async def read(*_: object) -> ReadResult:
        held[b"renewed"] = Grant("renewed", has_roles=True)
        return ReadResult(index=1, value=[1, 2])

    backend = cast("Any", SimpleNamespace(read=read))
    async with running(Revalidation(backend, held.copy, dropped.put_nowait)):
        assert await dropped.get() == {b"revoked"}
