"""The gossip pools of an agent, as its server uses them."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from registry.agent.gossip.events import ORDER, PREFIX
from registry.agent.gossip.pools import Pools
from registry.server.datacenters import WanPool
from registry.server.rpc.calls import KeysCall
from registry.values.gossip_keys import PoolKeys
from registry.values.members import Member


class ServerGossip:
    """Implements `registry.server.host.Gossip`.

    A server runs before the pools have started. Until then it is the only member, and there are no
    agents to tell anything.
    """

    def __init__(self, own: Member, started_pools: Callable[[], Pools | None]) -> None:
        self._own, self._started_pools = own, started_pools

    def members(self) -> Sequence[Member]:
        pools = self._started_pools()
        return pools.members() if pools else (self._own,)

    def wan(self) -> WanPool | None:
        pools = self._started_pools()
        return pools.wan if pools else None

    async def force_leave(self, name: str) -> None:
        if pools := self._started_pools():
            await pools.force_leave(name)

    def fire(self, name: str, payload: bytes) -> None:
        if pools := self._started_pools():
            pools.lan.user_event(PREFIX + name, payload)

    def announce_leader(self) -> None:
        if pools := self._started_pools():
            pools.tell_new_leader(self._own.name)

    def announce_order(self, node: str) -> None:
        if pools := self._started_pools():
            pools.lan.user_event(ORDER, node.encode())

    async def change_keys(self, call: KeysCall) -> list[PoolKeys]:
        pools = self._started_pools()
        return await pools.change_keys(call) if pools else []
