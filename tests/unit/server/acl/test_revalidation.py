"""Which grants an agent drops after it has asked the servers."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest

from registry.server.acl.revalidation import Revalidation
from registry.state.acl.grants import Grant, OutdatedGrants, proof_of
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


async def test_a_grant_is_hashed_again_only_if_it_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("registry.server.acl.revalidation.PAUSE_S", 0)
    held = {b"same": Grant("same"), b"changed": Grant("changed")}
    sent = asyncio.Queue[list[bytes]](1)

    async def read(query: OutdatedGrants, *_: object) -> ReadResult:
        held[b"changed"] = Grant("changed", has_roles=True)
        await sent.put([proof for _, proof in query.proofs])
        return ReadResult(index=1, value=[])

    backend = cast("Any", SimpleNamespace(read=read))
    async with running(Revalidation(backend, held.copy, set.clear)):
        first = await sent.get()
        second = await sent.get()
    assert second == [proof_of(*each) for each in held.items()]
    assert second[0] is first[0]
