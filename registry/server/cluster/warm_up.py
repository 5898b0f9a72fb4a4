"""The time in which a server's catalog may know less than the agents. Discovery waits for its end.

A warm-up begins

    when the server starts      its disk may be an old copy, or the log may have lost its tail
    after a restore
    when an agent of a former cluster calls a server that has started blank, or has restored

On the leader it ends when all live agents have synced, and on a follower when the leader's has
ended. So a new cluster, and a server that joins a running one, wait for no agent. After a loss,
it also waits for agents that restart or just failed; on blank servers, for blocked services too.
In the hour after a rebuild, a warm-up lasts for as long as the agents report lost tokens.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import math
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from registry.calls.syncs import ABSENT_MAX, TEXT_MAX, SyncReportCall, Warm, WarmUpCall, spread_s
from registry.errors import NotLeader, RegistryError, StorageError
from registry.membership.agent_tags import PROOF_TAG, RESTART_TAG, is_client
from registry.rpc.stream import Hello
from registry.runtime.backoff import OUTAGE
from registry.runtime.tasks import is_set_within, task_group
from registry.runtime.wall_clock import now_ms
from registry.server.catalog_trust import CatalogTrust
from registry.server.cluster.reconcile import orphans
from registry.server.consensus import ClusterConsensus
from registry.server.host import Gossip, ReplicatedState
from registry.server.long_reads import read_on_snapshot
from registry.server.peers.forwarding import Forwarding
from registry.state.acl.tables import acl_index
from registry.state.base import ReadOptions
from registry.state.catalog.records import SERVICES, WARM_TOPIC, get_check
from registry.state.cluster import RaiseIndexes, cluster_identity
from registry.state.indexes import last_indexes
from registry.state.topics import ALL, Topic
from registry.storage.store import Reader
from registry.values.catalog import PASSING, SERF_CHECK_ID, SERVERS_SERVICE_ID
from registry.values.members import Member, MemberStatus

logger = logging.getLogger("registry.server")

#: The longest warm-up once there is a leader. After a start, usually nothing is missing. After a
#: known loss, the time over which the fleet spreads its syncs is added.
AFTER_START_S, AFTER_LOSS_S = 5.0, 15.0

#: For this time after a rebuild, servers that lack the agents' tokens wait for them.
LOST_TOKENS_S = 3600.0

#: Published when `WarmUp.sync_round` rises.
SYNC_ROUND_TOPIC: Topic = ("sync-round",)

#: An agent that has no server finds a returned one within this time.
ARRIVAL_S = 3.0

#: The first agent of a former cluster calls within this time after a server's start.
FIRST_CALL_S = OUTAGE.max_s + 0.25

#: Agents of Consul report nothing. They get this time after a hint by gossip.
HINTED_S = 4.0

#: Before a repeated hint, the time for an exchange of states. After it, the syncs per second.
_EXCHANGE_S, _HINTED_PER_S = 1.0, 20

#: Any caller can name a former cluster. So that counts once, and only for this time.
REBUILD_S = 600.0

#: The pause before a follower looks again whether it has the leader's entries.
_RETRY_S = 0.1


@dataclass(eq=False)
class WarmUp:
    """`run` and `hint_late_agents` must be running."""

    node_name: str
    consensus: ClusterConsensus
    state: ReplicatedState
    gossip: Gossip
    forwarding: Forwarding
    token: str
    trust: CatalogTrust

    def __post_init__(self) -> None:
        self._machine = self.state.machine
        self._restore_index = self._machine.restore_index
        self._was_blank = not self._cluster()
        self._rebuild_ends_s = time.monotonic() + REBUILD_S if self._was_blank else -math.inf
        self._former_cluster, self._has_restored = "", False
        self._started_s = -math.inf
        #: The live members that report, and those of them that have not yet.
        self._reporting, self._awaited = {self.node_name}, {self.node_name}
        #: The healthy nodes of the catalog that gossip has not found yet.
        self._missing: set[str] = set()
        #: The agents that may return, and those that have blocked services.
        self._absent, self._blocked = set[str](), set[str]()
        #: The agents that use a token which the servers do not know.
        self._refused: set[str] = set()
        #: A part of each epoch, so all agents sync when it rises.
        self.sync_round = 0
        self._changed, self._is_due = asyncio.Event(), asyncio.Event()
        #: The client agents without reports that a blank server has seen, and one that is new.
        self._hinted, self._late = set[str](), asyncio.Queue[Member](1)
        self._hints_end_s = self._rebuild_ends_s

    def _cluster(self) -> str:
        return cluster_identity(self._machine.reader).id

    def _is_rebuilt(self) -> bool:
        return self._former_cluster not in ("", self._cluster())

    # What begins a warm-up

    def state_changed(self, topics: frozenset[Topic]) -> None:
        self._changed.set()
        if ALL in topics and self._restore_index != self._machine.restore_index:
            self._restore_index, self._has_restored = self._machine.restore_index, True
            self._rebuild_ends_s = time.monotonic() + REBUILD_S
            self._awaited, self._absent = set(self._reporting), set()
            self._begin()

    def agent_called(self, hello: Hello) -> None:
        if not hello.server_id:
            self._note_cluster(hello.former_cluster or hello.cluster)

    def _note_cluster(self, cluster: str) -> None:
        if time.monotonic() < self._rebuild_ends_s and cluster not in ("", self._cluster()):
            self._rebuild_ends_s, self._former_cluster = -math.inf, cluster
            self._begin()
            self._machine.topics.publish(frozenset({ALL}))  # drops the cached answers

    def _begin(self) -> None:
        self.trust.is_warm.clear()
        self.trust.lost_at_s = time.monotonic()
        self._is_due.set()
        self._changed.set()

    # Agents of Consul may find a blank server only after the hint of its election

    def _note_late(self, member: Member) -> None:
        if time.monotonic() >= self._hints_end_s or member.status is not MemberStatus.ALIVE:
            self._hinted.discard(member.name)
        elif is_client(member.tags) and not (
            PROOF_TAG in member.tags or member.name in self._hinted
        ):
            self._hinted.add(member.name)
            with suppress(asyncio.QueueFull):
                self._late.put_nowait(member)

    async def hint_late_agents(self) -> None:
        """Repeat that hint. All such agents follow each one, so a large fleet gets few."""
        while True:
            member = await self._late.get()
            if self.consensus.is_leader:
                # It has the other members, and the clock without which an event looks old.
                self.gossip.reconnect(member)
                await asyncio.sleep(_EXCHANGE_S)
            if self.consensus.is_leader:
                self.gossip.announce_leader()
                await asyncio.sleep(HINTED_S + len(self._hinted) / _HINTED_PER_S)

    # What ends it

    def member_changed(self, member: Member) -> None:
        name = member.name
        self._note_late(member)
        if member.status is MemberStatus.ALIVE and PROOF_TAG in member.tags:
            if name not in self._reporting:
                self._reporting.add(name)
                self._awaited.add(name)
        elif name != self.node_name:
            if name in self._awaited and RESTART_TAG in member.tags:
                self._expect(name)
            if RESTART_TAG not in member.tags or member.status is MemberStatus.REAPED:
                self._refused.discard(name)
            self._blocked.discard(name)
            self._reporting.discard(name)
            self._awaited.discard(name)
        if member.status is MemberStatus.ALIVE:
            self._absent.discard(name)
        self._missing.discard(name)
        self._changed.set()

    def agent_synced(self, report: SyncReportCall) -> None:
        name = report.proof.node
        self._awaited.discard(name)
        self._blocked.discard(name)
        if any(each.service for each in report.blocked):
            self._blocked.add(name)
        self._refused.discard(name)
        if name in self._reporting and any(it.cause == "unknown-token" for it in report.blocked):
            self._refused.add(name)
        for other in report.absent[:ABSENT_MAX]:
            if other not in self._reporting:
                self._expect(other)
        self._changed.set()

    def _expect(self, name: str) -> None:
        if len(self._absent) < ABSENT_MAX:
            self._absent.add(name[:TEXT_MAX])

    def _unsynced(self) -> tuple[set[str], ...]:
        if self._has_restored:
            return self._awaited, self._absent
        if self.trust.lost_at_s is not None or self._lacks_tokens():
            return self._awaited, self._absent, self._blocked, self._refused
        return (self._awaited,)

    async def answer(self, call: WarmUpCall) -> Warm:
        await self.state.admit(ReadOptions())
        self._note_cluster(call.former_cluster)
        has_loss = self.trust.lost_at_s is not None and not call.knows_loss
        if not has_loss:
            await self.trust.is_warm.wait()
        return Warm(self._machine.index, has_loss)

    async def run(self) -> None:
        self._started_s = time.monotonic()
        self._is_due.set()
        while True:
            await self._is_due.wait()
            try:
                await self.consensus.wait_for_leader()
            except NotLeader:
                return  # the server stops
            self._is_due.clear()
            async with task_group() as group:
                work = group.create_task(self._warm_up())
                limit = group.create_task(self._wait_for_limit())
                await asyncio.wait((work, limit), return_when=asyncio.FIRST_COMPLETED)
                work.cancel()
                limit.cancel()
            if not self._is_due.is_set():
                self._end(is_complete=not work.cancelled())

    async def _wait_for_limit(self) -> None:
        """Return at the bound, or when a new warm-up begins."""
        if self.trust.lost_at_s is not None:
            await is_set_within(self._is_due, AFTER_LOSS_S)
            await is_set_within(self._is_due, spread_s(len(self._reporting)))
            if self._lacks_tokens():
                await self._wait_for_tokens()
        else:
            await self._wait_after_start()
            if self._lacks_tokens():
                self._begin()  # blank servers have restarted

    async def _wait_for_tokens(self) -> None:
        """When most are back, the other agents get one more sync, within the usual bound."""
        if self.consensus.is_leader and not self._is_due.is_set():
            logger.warning("discovery waits: the agents' tokens are lost; see `registry status`")
        while self._lacks_tokens() and not self._is_due.is_set():
            self._changed.clear()
            await is_set_within(self._changed, self._hold_s())
        if self._hold_s() and not self._is_due.is_set():
            self.sync_round += 1
            self._machine.topics.publish(frozenset({SYNC_ROUND_TOPIC}))
            self._begin()

    def _hold_s(self) -> float:
        """For how much longer lost tokens may hold discovery."""
        reader = self._machine.reader
        at_ms = last_indexes(reader).rebuilt_ms
        if not (at_ms and acl_index(reader)):
            return 0.0
        return max(0.0, LOST_TOKENS_S - abs(now_ms() - at_ms) / 1000)

    def _lacks_tokens(self) -> bool:
        """Whether rebuilt servers refuse half of the client agents, or all services."""
        if not self.consensus.is_leader:
            return self._hold_s() > 0  # it has no reports, and ends its warm-up with the leader
        if not (self._refused and self._hold_s()):
            return False
        heard = len(self._reporting) - len(self._awaited)
        clients = heard - len(self.consensus.configuration.servers)
        return 2 * len(self._refused) >= clients or not self._has_service()

    def _has_service(self) -> bool:
        return any(each.id != SERVERS_SERVICE_ID for each in SERVICES.scan(self._machine.reader))

    async def _wait_after_start(self) -> None:
        """A blank follower could only deny services, so its bound begins with its first data."""
        await is_set_within(self._is_due, AFTER_START_S)
        if self._cluster() or self.consensus.is_leader:
            return
        while not (self._cluster() or self._is_due.is_set()):
            self._changed.clear()
            await self._changed.wait()
        await is_set_within(self._is_due, AFTER_START_S)

    def _end(self, *, is_complete: bool) -> None:
        if not is_complete and self.consensus.is_leader:
            text = "discovery answers although some agents have not synced: agents=%d first=%s"
            names = set[str]().union(*self._unsynced())
            logger.warning(text, len(names), min(names, default=""))
        self._former_cluster, self._has_restored = "", False
        self.trust.lost_at_s = None
        self.trust.is_warm.set()
        self._machine.topics.publish(frozenset({WARM_TOPIC}))

    async def _warm_up(self) -> None:
        knows_loss = self.trust.lost_at_s is not None
        call = WarmUpCall(former_cluster=self._former_cluster, knows_loss=knows_loss)
        for retries in itertools.count():
            try:
                warm = await self.forwarding.to_leader(call, self._lead, token=self.token)
                break
            except StorageError:
                raise
            except RegistryError:
                await asyncio.sleep(OUTAGE.pause_s(retries))
        if warm.has_loss:
            self._begin()
        while self._machine.index < warm.index:
            self._changed.clear()
            await is_set_within(self._changed, _RETRY_S)  # not every entry has a topic
        await self._wait_for_first_call()

    async def _wait_for_first_call(self) -> None:
        """Blank servers can elect a leader before any agent has named their former cluster.

        A single server, as in development, does not delay its start for that.
        """
        has_peers = len(self.consensus.configuration.servers) > 1
        if self._was_blank and has_peers and self.consensus.is_leader:
            await asyncio.sleep(self._started_s + FIRST_CALL_S - time.monotonic())

    async def _lead(self) -> Warm:
        """Wait for the agents. Raises `NotLeader`."""
        await self.state.admit(ReadOptions())
        is_rebuilt = self._is_rebuilt()
        if is_rebuilt:
            await asyncio.sleep(ARRIVAL_S)
            await self.state.propose(RaiseIndexes())
        elif not self._cluster():
            return Warm()  # a new cluster
        elif not self._has_restored:
            await self._wait_for_members()
        members = self.gossip.members()
        others = (m for m in members if m.status is MemberStatus.ALIVE and m.name != self.node_name)
        if any(PROOF_TAG not in each.tags for each in others):
            self.gossip.announce_leader()
            await asyncio.sleep(HINTED_S if is_rebuilt or self._has_restored else 0)
        await self._wait_until(lambda: not any(self._unsynced()))
        return Warm()

    async def _wait_for_members(self) -> None:
        members = self.gossip.members()

        def read(reader: Reader) -> set[str]:
            checks = (get_check(reader, n.node, SERF_CHECK_ID) for n in orphans(reader, members))
            return {each.node for each in checks if each and each.status == PASSING}

        self._missing = await read_on_snapshot(self._machine.snapshot(), read)
        self._missing -= {each.name for each in self.gossip.members()}
        with suppress(TimeoutError):
            async with asyncio.timeout(ARRIVAL_S):
                await self._wait_until(lambda: not self._missing)

    async def _wait_until(self, is_done: Callable[[], bool]) -> None:
        while not is_done():
            if not self.consensus.is_leader:
                raise NotLeader(self.consensus.leader_id)
            self._changed.clear()
            await self._changed.wait()
