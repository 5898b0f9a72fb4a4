"""Keeps this program's servers and foreign servers (`ForeignServers`) out of each other's pool.

The first message of a join already announces the sender, so refusing afterwards is too late. An
agent that knows one of our servers therefore looks before it joins: it reads the other pool's
members with a push/pull that lists no node.

Gossip shows a stopped server as alive for some seconds, so each foreign server is contacted. A
refused connection proves that it has stopped. An unreachable server counts as running until gossip
marks it as failed.

Source: gossip.md, section 12.6.
"""

import asyncio
from collections.abc import Sequence

from registry.errors import RemoteProtocolError
from registry.membership.addresses import Address
from registry.membership.merge_rules import ForeignServers, has_server
from registry.membership.serf.member_table import member_of, possible_servers
from registry.membership.serf.values import MemberEvent, MemberEventKind
from registry.membership.shell.live_core import LiveCore
from registry.membership.shell.streams import Streams
from registry.membership.swim.wire import SwimNode
from registry.runtime.log_limiter import LogLimiter
from registry.values.members import Member, MemberStatus

#: How many foreign (such as Consul) servers are contacted per join, or logged per minute. A
#: datacenter has at most seven servers, but any member can forge more.
SERVERS_MAX = 32


class ForeignServerGuard:
    def __init__(self, live: LiveCore, streams: Streams) -> None:
        self._live = live
        self._streams = streams
        self._rule = live.settings.foreign_servers
        self._log_limiter = LogLimiter(SERVERS_MAX)

    async def validate_join(self, address: Address) -> Sequence[SwimNode]:
        """Check that joining `address` does not bring our servers together with foreign servers.

        If that pool has none of our servers yet, returns its foreign servers, all of which have
        stopped or failed. Raises `RemoteProtocolError` if a foreign server may still run, or if the
        address does not answer.
        """
        if (rule := self._rule) is None:
            return ()
        alive = [m for m in self._live.running.serf.members if m.status is MemberStatus.ALIVE]
        if not has_server(alive) or any(_address(member) == address for member in alive):
            return ()
        nodes = possible_servers(await self._streams.read_nodes(address))
        members = [member_of(node) for node in nodes]
        if has_server(members) or rule.was_one(self._live.settings.tags, members):
            return ()
        servers = rule.alive_in(members)
        async with asyncio.TaskGroup() as group:
            checks = {
                server.name: group.create_task(self._streams.is_refused(_address(server)))
                for server in servers[:SERVERS_MAX]
            }
        stopped = {name for name, check in checks.items() if check.result()}
        if reason := rule.pool_error([each for each in servers if each.name not in stopped]):
            raise RemoteProtocolError(reason)
        listed = zip(nodes, members, strict=True)
        return [node for node, member in listed if rule.has_tags(member.tags)][:SERVERS_MAX]

    def remove(self, stopped: Sequence[SwimNode]) -> None:
        """Force stopped foreign servers out now, so that their clients stop calling them."""
        for node in stopped:
            core = self._live.now()
            core.swim.declare_dead(node)
            core.serf.intents.force_leave(node.name)

    def member_changed(self, event: MemberEvent) -> None:
        """Log a foreign server that has entered this pool, if it is really running.

        Updates count too: a server that restarts before gossip notices causes no join event.
        """
        member = event.member
        rule = self._rule
        arrives = event.kind in (MemberEventKind.JOIN, MemberEventKind.UPDATE)
        is_new = arrives and member.name != self._live.settings.name
        if is_new and rule and rule.has_tags(member.tags) and self._log_limiter.allows():
            self._live.spawn(self._report(member, rule))

    async def _report(self, server: Member, rule: ForeignServers) -> None:
        if not await self._is_running(server, rule):
            return
        has_ours = has_server(self._live.running.serf.members)
        text = rule.beside_ours if has_ours else rule.instead_of_ours
        self._live.log.error("%s", text.format(name=server.name, address=server.address))

    async def _is_running(self, server: Member, rule: ForeignServers) -> bool:
        """Whether the process at the server's address lists itself as that foreign server.

        An open port proves nothing, because one of our servers may have taken over the address.
        """
        address = _address(server)
        try:
            nodes = await self._streams.read_nodes(address)
        except RemoteProtocolError:
            return False
        members = [member_of(node) for node in nodes if node.address == address]
        there = [member for member in members if member.status is MemberStatus.ALIVE]
        is_listed = any(member.name == server.name for member in there)
        return is_listed and all(rule.has_tags(member.tags) for member in there)


def _address(member: Member) -> Address:
    return member.address, member.port
