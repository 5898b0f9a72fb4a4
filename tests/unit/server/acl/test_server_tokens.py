"""What forged tokens of servers can make a server do."""

import asyncio
from types import SimpleNamespace
from typing import Any

from registry.calls.credentials import ServerTokenCall
from registry.server.acl.server_tokens import ServerTokens


class TwoServers:
    """The Raft configuration and the connection from `leader` to `follower`."""

    def __init__(self) -> None:
        self.configuration = SimpleNamespace(servers=[SimpleNamespace(id=name) for name in "ab"])
        self.calls: list[ServerTokenCall] = []
        self.leader, self.follower = self.start("a"), self.start("b")

    def start(self, server_id: str) -> ServerTokens:
        cluster: Any = self
        return ServerTokens(server_id, cluster, cluster)

    async def ask(self, server_id: str, call: ServerTokenCall, *, limit_s: float) -> object:
        self.calls.append(call)
        return await self.follower.answer(call)

    async def accepts(self, token: str) -> bool:
        await self.leader.confirm(token)
        return self.leader.is_valid(token)


async def test_many_forged_tokens_cause_one_call() -> None:
    servers = TwoServers()
    tokens = [*(f"server:b:{number}" for number in range(100)), servers.follower.own]
    assert await asyncio.gather(*map(servers.accepts, tokens)) == [False] * 100 + [True]
    assert len(servers.calls) == 1


async def test_a_token_ends_with_its_process_and_with_its_membership() -> None:
    servers = TwoServers()
    old = servers.follower.own
    assert await servers.accepts(old)
    servers.follower = servers.start("b")
    assert await servers.accepts(servers.follower.own)
    assert not await servers.accepts(old)
    servers.configuration.servers.pop()
    assert not await servers.accepts(servers.follower.own)
