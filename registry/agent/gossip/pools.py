"""The gossip pools of one agent: the LAN pool of its datacenter and, for servers, the WAN pool.

This module connects gossip with the rest of the agent. It passes members to the server's reconcile
or to a client's list of servers, passes user events on, and answers requests of the HTTP API about
members. Source: gossip.md, section 12.
"""

import asyncio
import logging
import os
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial

import msgspec

from registry.agent.gossip.events import FORCED_LEAVE, NEW_LEADER
from registry.agent.gossip.missing_servers import MissingServers
from registry.calls.credentials import KeysCall
from registry.errors import NotFound, RegistryError, Rejected, Unavailable
from registry.membership.addresses import format_address
from registry.membership.agent_tags import (
    OUTDATED_TAG,
    RESTART_GRACE_S_MAX,
    RESTART_TAG,
    read_server,
)
from registry.membership.serf.key_queries import PLAIN_TEXT
from registry.membership.serf.queries import NewQuery
from registry.membership.serf.values import MemberEvent, MemberEventKind, QueryEvent, UserEvent
from registry.membership.shell.pool import GossipPool
from registry.runtime.pacing.step_queue import wait_for_slice
from registry.runtime.supervisor import supervise
from registry.runtime.tasks import task_group
from registry.values.coordinates import Coordinate
from registry.values.encryption.certificate_expiry import EXPIRY_TAGS
from registry.values.encryption.fingerprints import QUERY, Fingerprints
from registry.values.encryption.gossip_keys import KeyOperation, PoolKeys
from registry.values.members import Member, MemberStatus
from registry.values.telemetry.publisher import Publisher

logger = logging.getLogger("registry.agent")

#: Seconds between searches for servers that are in the LAN pool, but not in the WAN pool.
FLOOD_INTERVAL_S = 60.0

#: A restarting agent notifies at most this many servers, and tries for at most this time.
ANNOUNCE_S_MAX, ANNOUNCE_SERVERS_MAX = 2.0, 16


class Pools:
    """Implements `registry.agent.protocols.Membership`. Call `start`, then `run` in a task.

    Client agents pass `ask_server_for_keys`: they change keys through a server, which is also in
    the WAN pool. They also pass `is_served`, which tells whether they are connected to a server.
    """

    def __init__(
        self,
        lan: GossipPool,
        wan: GossipPool | None,
        *,
        datacenter: str,
        ask_server_for_keys: Callable[[KeysCall, str], Awaitable[list[PoolKeys]]] | None,
        is_served: Callable[[], bool] = lambda: False,
    ) -> None:
        self._datacenter = datacenter
        self._ask_server_for_keys = ask_server_for_keys
        #: Each change and each user event in the LAN pool, in order. Subscribers must not block.
        self.member_changes = Publisher[Member]()
        self.user_events = Publisher[UserEvent]()
        self.fingerprint_queries = Publisher[QueryEvent]()
        #: The name of each restarting member that an operator has forced to leave.
        self.forced_leaves = Publisher[str]()
        self.has_started = self._is_leaving = self.was_federated = False
        self.lan = lan
        self.wan = wan
        self.missing_servers = MissingServers(lan.settings.name, is_served)

    async def start(self) -> None:
        """Bind the ports. Raises `ConfigError` with one line if a port is in use."""
        await self.lan.start()
        if self.wan is not None:
            try:
                await self.wan.start()
            except BaseException:
                self.lan.close()
                raise
        self.has_started = True

    async def run(self) -> None:
        """Run both pools until they are left, or cancelled."""
        async with asyncio.TaskGroup() as group:
            others = [group.create_task(self._follow()), group.create_task(self._follow_events())]
            if self.wan is not None:
                group.create_task(self.wan.run())
                others += [
                    group.create_task(supervise(partial(work, self.wan)))
                    for work in (self._flood, self._remember_federation)
                ]
            await self.lan.run()
            for task in others:
                task.cancel()

    async def announce_restart(self, grace_s: int) -> list[Member]:
        """Ask the servers to keep this node in the catalog for `grace_s`.

        Returns the servers that have received the request. The request is a gossip tag, but is sent
        over TCP. In ordinary gossip, the leave message would replace the message with the tag.
        """
        self.announce(RESTART_TAG, str(min(grace_s, RESTART_GRACE_S_MAX)))
        own = self.local_member().name
        others = [m for m in self.members() if m.name != own and read_server(m.tags)]
        alive = [each for each in others if each.status is MemberStatus.ALIVE]
        # If no server is alive, try the failed servers: a frozen server reads the tag when it
        # wakes.
        servers = alive or [each for each in others if each.status is MemberStatus.FAILED]
        told: list[Member] = []
        with suppress(TimeoutError):
            async with asyncio.timeout(ANNOUNCE_S_MAX), task_group() as group:
                for member in servers[:ANNOUNCE_SERVERS_MAX]:
                    group.create_task(self._exchange_states(member, told))
        return told

    async def _exchange_states(self, member: Member, told: list[Member]) -> None:
        with suppress(RegistryError):
            await self.lan.join([format_address((member.address, member.port))])
            told.append(member)

    def introduce(self) -> None:
        """Exchange member lists with a random server.

        This helps a server that restarted with an empty disk and knows no members. It still answers
        probes, so gossip sees no failure, and no agent would reconnect to it otherwise.
        """
        if not self.has_started or self._is_leaving:
            return
        own = self.local_member().name
        states = (MemberStatus.ALIVE, MemberStatus.FAILED)
        others = (each for each in self.members() if each.status in states and each.name != own)
        if servers := [each for each in others if read_server(each.tags)]:
            self.lan.reconnect(random.choice(servers))

    async def leave(self) -> None:
        """Leave gracefully, the WAN pool first, so that other datacenters use other servers."""
        self._is_leaving = True
        for pool in (self.wan, self.lan):
            if pool is not None and _has_others(pool):
                await pool.leave()

    def enter_cluster(self, cluster: str) -> None:
        """Announce this agent's cluster id in the gossip pools."""
        for pool in (self.lan, self.wan):
            if pool is not None and cluster:
                pool.enter_cluster(cluster)

    def tell_new_leader(self, node: str) -> None:
        """Announce to every agent of the datacenter that `node` is the new leader."""
        self.lan.user_event(NEW_LEADER, node.encode())

    def announce_outdated(self, is_outdated: bool) -> None:
        """Tell the leader whether the catalog may show failed checks of this node as healthy."""
        self.announce(OUTDATED_TAG, "1" if is_outdated else "")

    def announce(self, tag: str, value: str) -> None:
        """Set one tag of this agent in its datacenter. An empty value removes it."""
        own = self.lan.local_member().tags
        # Changing a tag announces this agent as alive, which would undo its leave.
        if own.get(tag, "") != value and not self._is_leaving:
            tags = {**own, tag: value}
            if not value:
                del tags[tag]
            self.lan.set_tags(tags)

    def announce_expiries(self, tags: Mapping[str, str]) -> None:
        """Replace the gossip tags that announce the expiry of this agent's certificates."""
        own = self.lan.local_member().tags.items()
        kept = {name: value for name, value in own if name not in EXPIRY_TAGS.values()}
        self.lan.set_tags({**kept, **tags})

    def close(self) -> None:
        """Release the ports at once, as in a crash. Has no effect after `leave`."""
        self.lan.close()
        if self.wan is not None:
            self.wan.close()

    # Changes in the pools

    async def _follow(self) -> None:
        with self.lan.listen() as events:
            for member in self.lan.members():
                self._member_changed(member)
            async for event in events:
                if isinstance(event, MemberEvent):
                    member = event.member
                    if event.kind is MemberEventKind.REAP:
                        member = msgspec.structs.replace(member, status=MemberStatus.REAPED)
                    self._member_changed(member)
                elif isinstance(event, UserEvent) and event.name == FORCED_LEAVE:
                    self.forced_leaves.publish(event.payload.decode(errors="replace"))

    async def _follow_events(self) -> None:
        """Publish user events and queries. Unlike membership, their subscribers are not vital."""

        async def publish_events() -> None:
            async for event in events:
                if isinstance(event, UserEvent) and event.name != FORCED_LEAVE:
                    await wait_for_slice(len(event.payload))  # its filters may be slow to compile
                    self.user_events.publish(event)
                elif isinstance(event, QueryEvent) and event.name == QUERY:
                    self.fingerprint_queries.publish(event)

        with self.lan.listen() as events:  # keeps the events that arrive before a restart
            await supervise(publish_events)

    def _member_changed(self, member: Member) -> None:
        self.missing_servers.member_changed(member)
        self.member_changes.publish(member)

    async def _flood(self, wan: GossipPool) -> None:
        """Add servers of the LAN pool to the WAN pool, after changes and at intervals."""
        with self.lan.listen() as events:
            while True:
                for member in self.lan.members():
                    await self._join_missing(wan, member)
                with suppress(TimeoutError):
                    async with asyncio.timeout(FLOOD_INTERVAL_S):
                        async for event in events:
                            if isinstance(event, MemberEvent):
                                await self._join_missing(wan, event.member)
                        return  # the pool has ended; another round would never wait

    async def _remember_federation(self, wan: GossipPool) -> None:
        """Set `was_federated` when another datacenter is first seen, and record that on disk.

        The WAN pool forgets a datacenter that is down. A rotation of the gossip key must still know
        about that datacenter, or it would lock it out.
        """

        def is_foreign(member: Member) -> bool:
            return member.tags.get("dc", self._datacenter) != self._datacenter

        snapshot = wan.settings.snapshot_file
        marker = snapshot.with_name("federated") if snapshot else None
        is_known = marker is not None and await asyncio.to_thread(os.path.exists, marker)
        with wan.listen() as events:
            if not (is_known or any(map(is_foreign, wan.members()))):
                async for event in events:
                    if isinstance(event, MemberEvent) and is_foreign(event.member):
                        break
                else:
                    return
        self.was_federated = True
        try:
            if marker:
                await asyncio.to_thread(marker.touch, 0o600)
        except OSError as error:
            logger.warning("could not record that other datacenters exist: error=%s", error)

    async def _join_missing(self, wan: GossipPool, member: Member) -> None:
        server = read_server(member.tags) if member.status is MemberStatus.ALIVE else None
        if server is None or not server.wan_join_port:
            return
        name = f"{member.name}.{self._datacenter}"
        if any(there.name == name for there in wan.members()):
            return
        try:
            await wan.join([format_address((member.address, server.wan_join_port))])
        except RegistryError as error:
            logger.debug("could not bring a server into the WAN pool: error=%s", error)

    # Membership

    def local_member(self) -> Member:
        return self.lan.local_member()

    def coordinate(self) -> Coordinate:
        """Return this node's coordinate in the LAN, or the origin before the first measurement."""
        return self.lan.coordinate() or Coordinate()

    def members(self, *, wan: bool = False) -> list[Member]:
        pool = self.wan if wan else self.lan
        return [] if pool is None else pool.members()

    def statistics(self, *, wan: bool = False) -> dict[str, str]:
        """Return statistics of a pool; empty if this agent is not in it."""
        pool = self.wan if wan else self.lan
        if pool is None:
            return {}
        numbers = {name: str(number) for name, number in pool.statistics().items()}
        return {**numbers, "encrypted": str(pool.is_encrypted).lower()}

    async def join(self, address: str, *, wan: bool = False) -> int:
        """Contact one address and return the number of nodes reached. Raises `Unavailable`."""
        pool = self.wan if wan else self.lan
        if pool is None:
            raise Unavailable("only servers are in the WAN pool")
        return await pool.join([address], default_port=pool.settings.bind[1])

    async def follow(self, addresses: Sequence[str]) -> int:
        return await self.lan.follow(addresses, default_port=self.lan.settings.bind[1])

    async def force_leave(self, node: str, *, prune: bool = False, wan: bool = False) -> None:
        """Mark a failed member as left. If it has announced a restart, end its `restart_grace`."""
        if not wan and any(m.name == node and RESTART_TAG in m.tags for m in self.members()):
            self.lan.user_event(FORCED_LEAVE, node.encode())
        await self.mark_left(node, prune=prune, wan=wan)

    async def mark_left(self, node: str, *, prune: bool = False, wan: bool = False) -> None:
        """Mark a failed member as left in both pools, or with `wan` only in the WAN pool.

        A name `node.datacenter` that only the WAN pool has needs no `wan`. Raises `NotFound` if no
        member has the name.
        """
        is_local = not wan and _has_member(self.lan, node)
        if is_local:
            await self.lan.force_leave(node, prune=prune)
        name = f"{node}.{self._datacenter}" if is_local else node
        if self.wan is not None and _has_member(self.wan, name):
            await self.wan.force_leave(name, prune=prune)
        elif not is_local:
            raise NotFound(f"agent: No node found with name '{node}'")

    async def keys(
        self, operation: KeyOperation, key: bytes = b"", *, relay_factor: int = 0, token: str = ""
    ) -> list[PoolKeys]:
        """Run a keyring operation in the WAN pool and the LAN pool, and return each pool's result.

        Returns an empty list if gossip is not encrypted.
        """
        if self._ask_server_for_keys and not self.lan.is_encrypted:
            return []
        call = KeysCall(operation, key, relay_factor)
        ask = self._ask_server_for_keys
        return await (ask(call, token) if ask else self.change_keys(call))

    async def fingerprints(self) -> dict[str, Fingerprints]:
        found = {}
        for node, payload in (await self.lan.ask_all(NewQuery(name=QUERY)))[1].items():
            with suppress(msgspec.DecodeError, UnicodeError):  # skip a malformed answer
                found[node] = msgspec.msgpack.decode(payload, type=Fingerprints)
        return found

    async def change_keys(self, call: KeysCall) -> list[PoolKeys]:
        """Like `keys`, but only in the pools that this agent is in."""
        if self.lan.is_encrypted and not self.lan.settings.swim.encrypts_outgoing:
            raise Rejected(PLAIN_TEXT)
        return [
            await pool.change_keys(call.operation, call.key, call.relay_factor)
            for pool in (self.wan, self.lan)
            if pool is not None and pool.is_encrypted
        ]


def _has_member(pool: GossipPool, name: str) -> bool:
    return any(member.name == name for member in pool.members())


def _has_others(pool: GossipPool) -> bool:
    """Whether the pool has other members. Failed members count, as they may still be running."""
    return any(
        member.status in (MemberStatus.ALIVE, MemberStatus.FAILED)
        and member.name != pool.local_member().name
        for member in pool.members()
    )
