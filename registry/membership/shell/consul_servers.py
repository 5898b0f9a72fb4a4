"""Keeps this program's servers and Consul's servers out of each other's pool.

A Consul client sends its requests to any live server of its pool, and Consul's leader adds each one
to Raft. The first message of a join already announces the sender, so a refusal afterwards would be
too late. So an agent that knows one of our servers first reads the members of the other pool, with
a push/pull that lists no node.

A stopped server stays alive in gossip for some seconds. Only a refused connection proves that it
has stopped. One that cannot be reached counts as running, until gossip marks it as failed.

Source: gossip.md, section 12.6.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from registry.errors import RemoteProtocolError
from registry.membership.addresses import Address
from registry.membership.agent_tags import is_consul_server
from registry.membership.merge_rules import consul_pool_error, has_server, live_consul_servers
from registry.membership.serf.member_table import member_of
from registry.membership.serf.values import MemberEvent, MemberEventKind
from registry.membership.shell.live_core import LiveCore
from registry.membership.shell.streams import Streams
from registry.membership.swim.wire import SwimNode
from registry.runtime.log_limiter import LogLimiter
from registry.values.members import Member, MemberStatus

#: Consul's servers that are checked for one join, or in one minute. A datacenter has at most
#: seven, but any member can forge more.
SERVERS_MAX = 32


class ConsulServers:
    def __init__(self, live: LiveCore, streams: Streams) -> None:
        self._live, self._streams = live, streams
        self._log_limiter = LogLimiter(SERVERS_MAX)

    async def validate_join(self, address: Address) -> Sequence[SwimNode]:
        """Return the stopped Consul servers in the pool at `address`, if ours enter it first.

        Raises `RemoteProtocolError` if one may still run, or if the address does not answer.
        """
        alive = [m for m in self._live.running.serf.members if m.status is MemberStatus.ALIVE]
        if not has_server(alive) or any(_address(member) == address for member in alive):
            return ()
        nodes = await self._streams.read_nodes(address)
        members = [member_of(node) for node in nodes]
        if has_server(members):
            return ()
        servers = live_consul_servers(members)
        async with asyncio.TaskGroup() as group:
            checks = {
                server.name: group.create_task(self._streams.is_refused(_address(server)))
                for server in servers[:SERVERS_MAX]
            }
        stopped = {name for name, check in checks.items() if check.result()}
        if reason := consul_pool_error([each for each in servers if each.name not in stopped]):
            raise RemoteProtocolError(reason)
        listed = zip(nodes, members, strict=True)
        return [node for node, member in listed if is_consul_server(member.tags)][:SERVERS_MAX]

    def remove(self, stopped: Sequence[SwimNode]) -> None:
        """Make them leave now, or Consul's clients would call them for some more seconds."""
        for node in stopped:
            core = self._live.now()
            core.swim.declare_dead(node)
            core.serf.intents.force_leave(node.name)

    def member_changed(self, event: MemberEvent) -> None:
        """Log a Consul server that has entered this pool, unless it only seems alive."""
        member = event.member
        is_new = event.kind is MemberEventKind.JOIN and member.name != self._live.settings.name
        if is_new and is_consul_server(member.tags) and self._log_limiter.admits():
            self._live.spawn(self._report(member))

    async def _report(self, server: Member) -> None:
        if await self._streams.is_refused(_address(server)):
            return
        if has_server(self._live.running.serf.members):
            self._live.log.error(
                "a Consul server runs in this pool, and what Consul's agents write to it is lost "
                "(to rescue that, see `registry docs from-consul`); stop it, disable its service, "
                "and run `registry force-leave %s`: address=%s",
                server.name,
                server.address,
            )
        else:
            self._live.log.error(
                "this agent cannot use a Consul server; move the servers first, with "
                "`registry from-consul run`: server=%s address=%s",
                server.name,
                server.address,
            )


def _address(member: Member) -> Address:
    return member.address, member.port
