"""The gossip pools of an agent, as its server uses them."""

from collections.abc import Sequence

from registry.agent.gossip.events import PREFIX
from registry.agent.gossip.pools import Pools
from registry.calls.credentials import KeysCall
from registry.server.datacenters import WanPool
from registry.values.encryption.gossip_keys import PoolKeys
from registry.values.members import Member


class ServerGossip:
    """Implements `registry.server.host.Gossip`.

    A server starts before the pools do. Until they run, it sees itself as the only member, and its
    announcements are dropped.
    """

    def __init__(self, own: Member, pools: Pools) -> None:
        self._own = own
        self._pools = pools

    def members(self) -> Sequence[Member]:
        return self._pools.members() if self._pools.has_started else (self._own,)

    def has_started(self) -> bool:
        return self._pools.has_started

    def reconnect(self, member: Member) -> None:
        self._pools.lan.reconnect(member)

    def wan(self) -> WanPool | None:
        return self._pools.wan if self._pools.has_started else None

    def is_answered(self) -> bool:
        return self._pools.has_started and self._pools.lan.is_answered

    async def force_leave(self, name: str) -> None:
        if self._pools.has_started:
            await self._pools.mark_left(name)

    def silence(self, is_silent: bool) -> None:
        for pool in filter(None, (self._pools.lan, self._pools.wan)):
            pool.silence(is_silent)

    def fire(self, name: str, payload: bytes) -> None:
        if self._pools.has_started:
            self._pools.lan.user_event(PREFIX + name, payload)

    def announce_leader(self) -> None:
        if self._pools.has_started:
            self._pools.tell_new_leader(self._own.name)

    async def change_keys(self, call: KeysCall) -> list[PoolKeys]:
        return await self._pools.change_keys(call) if self._pools.has_started else []
