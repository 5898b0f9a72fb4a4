"""Decides from the members of the LAN pool whether this agent has to search for servers."""

from __future__ import annotations

import asyncio

from registry.membership.agent_tags import read_server
from registry.values.members import Member, MemberStatus


class MissingServers:
    """A server searches while another server has failed, a client only while none is alive.

    Clients may be thousands, so they leave the search for a single server to the other servers.
    """

    def __init__(self, *, is_server: bool) -> None:
        self._is_server = is_server
        self._alive: set[str] = set()
        self._failed: set[str] = set()
        #: Set while this agent has to search.
        self.noticed = asyncio.Event()

    def member_changed(self, member: Member) -> None:
        status = member.status if read_server(member.tags) else None
        self._alive.discard(member.name)
        self._failed.discard(member.name)
        if status is MemberStatus.ALIVE:
            self._alive.add(member.name)
        elif status is MemberStatus.FAILED:
            self._failed.add(member.name)
        if self._failed if self._is_server else not self._alive:
            self.noticed.set()
        else:
            self.noticed.clear()
