"""Decides from the members of the LAN pool whether this agent has to search for servers."""

import asyncio
from collections.abc import Callable

from registry.membership.agent_tags import cluster_of, read_server
from registry.values.members import Member, MemberStatus


class MissingServers:
    """Tells an agent to search for servers while a server has failed, or while none is alive.

    A server without state always searches, because the servers that it has found may have no state
    either.

    There may be thousands of clients, so a client does not search while it is connected to a live
    server (`is_served`). A client without a connection searches as soon as one server has failed,
    because detecting that all have failed would take it minutes.
    """

    def __init__(self, own_name: str, is_served: Callable[[], bool]) -> None:
        self._own_name = own_name
        self._is_blank = False
        self._is_served = is_served
        self._alive: set[str] = set()
        self._failed: set[str] = set()
        #: Set while a server has failed, none is alive, or this agent is a server without state.
        self.noticed = asyncio.Event()

    def member_changed(self, member: Member) -> None:
        status = member.status if read_server(member.tags) else None
        self._alive.discard(member.name)
        self._failed.discard(member.name)
        if status is MemberStatus.ALIVE:
            self._alive.add(member.name)
        elif status is MemberStatus.FAILED:
            self._failed.add(member.name)
        if member.name == self._own_name:
            self._is_blank = status is not None and not cluster_of(member.tags)
        if self._failed or not self._alive or self._is_blank:
            self.noticed.set()
        else:
            self.noticed.clear()

    def must_search(self) -> bool:
        return self.noticed.is_set() and not (self._alive and self._is_served())
