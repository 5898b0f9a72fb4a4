"""One member of one gossip pool: the loop, and the interface for the rest of the agent.

`start` binds the port and makes this agent the only member of a new pool. `run` serves until
`leave` is complete or the task is cancelled. Cancelling frees all resources, but the other members
see a crash. Run it in a task of the owner's group.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, Mapping, MutableMapping, Sequence
from contextlib import aclosing

from registry.errors import NotFound
from registry.membership.addresses import Address, format_address
from registry.membership.interfaces import (
    JoinFinished,
    JoinUnconfirmed,
    LogNotice,
    OpenStream,
    SendPacket,
)
from registry.membership.pool_core import PoolOutput
from registry.membership.serf import key_queries
from registry.membership.serf.queries import NewQuery
from registry.membership.serf.snapshot import SnapshotWrite
from registry.membership.serf.values import (
    Deliver,
    Left,
    MemberEvent,
    MemberEventKind,
    PersistKeyring,
    QueryAnswer,
    QueryClosed,
    QueryEvent,
    SerfEvent,
)
from registry.membership.settings import PoolSettings
from registry.membership.shell.files import PoolFiles
from registry.membership.shell.foreign_servers import ForeignServerGuard
from registry.membership.shell.joins import Joins
from registry.membership.shell.listeners import EventStream, Listeners
from registry.membership.shell.live_core import LiveCore, now_ms
from registry.membership.shell.sockets import PacketInbox, bind, is_local
from registry.membership.shell.streams import Streams
from registry.membership.swim.crypto import Keyring
from registry.runtime.listener import Listener
from registry.values.coordinates import Coordinate
from registry.values.encryption.gossip_keys import KeyOperation, PoolKeys
from registry.values.members import Member, MemberStatus

#: How long the loop handles packets before it lets other tasks run. A count would not do, because
#: a hostile packet costs a hundred times as much as an ordinary one.
_STEP_MS = 10

#: The error about a lost address is repeated this often.
_ADDRESS_ERROR_INTERVAL_MS = 60_000


class GossipPool:
    """This agent's membership in one pool: join, leave, list members, send events and queries."""

    def __init__(self, settings: PoolSettings) -> None:
        self.settings = settings
        self.is_encrypted = False
        self._ring: Keyring | None = None
        self._live = live = LiveCore(settings)
        self._log = live.log
        self._tcp: Listener | None = None
        self._inbox = PacketInbox(live.wake.set)
        self._listeners = Listeners()
        self._files = PoolFiles(live)
        self._streams = Streams(live)
        self._foreign = ForeignServerGuard(live, self._streams)
        self._joins = Joins(live, self._foreign)
        self._answers: dict[int, asyncio.Queue[QueryAnswer | QueryClosed]] = {}  # by query id
        #: The addresses of the other members that were alive in the last run, by name.
        self._last_addresses: dict[str, str] = {}
        #: The bound and advertised addresses that this host had at the start. Behind NAT, the
        #: advertised address is not among them.
        self._local_addresses: list[Address] = []
        self._next_address_error_ms = 0.0

    # Start and end.

    async def start(self) -> None:
        """Read the files, bind the port and start a pool of one member. Raises `ConfigError`."""
        ring, snapshot = await self._files.read()
        self._ring, self.is_encrypted = ring, ring is not None
        alive = snapshot.state.alive if snapshot else {}
        self._last_addresses = {name: alive[name] for name in alive if name != self.settings.name}
        udp, tcp = bind(self.settings.bind)
        bound = (self.settings.bind[0], tcp.getsockname()[1])
        host, port = self.settings.advertise or bound
        self._local_addresses = list(filter(is_local, (bound, (host, bound[1]))))
        try:
            self._live.begin((host, port or bound[1]), ring, snapshot)
            loop = asyncio.get_running_loop()
            await loop.create_datagram_endpoint(lambda: self._inbox, sock=udp)
            self._tcp = self._streams.listen(tcp)
        except BaseException:
            udp.close()
            tcp.close()
            self.close()
            raise
        self._log.info(
            "gossip is up: address=%s encrypted=%s", format_address(bound), self.is_encrypted
        )

    async def run(self) -> None:
        """Serve until this member has left."""
        try:
            async with asyncio.TaskGroup() as group:
                self._live.group = group
                self._live.spawn(self._joins.rejoin(self._last_addresses))
                try:
                    await self._loop()
                finally:
                    self._live.end_tasks()
                await self._files.flush()
        finally:
            self.close()

    def close(self) -> None:
        """Close the sockets and end all waiting calls, without announcing a leave."""
        self._inbox.close()
        if self._tcp is not None:
            self._tcp.close()
        self._joins.close()
        for query_id, queue in self._answers.items():
            queue.put_nowait(QueryClosed(query_id))
        self._live.left.set()
        self._listeners.close()
        self._files.close()

    def silence(self, is_silent: bool) -> None:
        """Stop sending and receiving, so that other members declare this one dead; or resume."""
        if is_silent and not self._live.is_silent:
            self._log.warning("gossip is paused, so that another agent can have this one's name")
        self._live.is_silent = is_silent

    # The loop.

    async def _loop(self) -> None:
        """Feed the core and perform its outputs, until this member has left.

        Timers run only after the packets that were waiting before them, which may hold an ack or a
        refutation. So a backlog makes the timers late, and the core slows down as after a pause.
        """
        core = self._live.running
        wake = self._live.wake
        metrics = self._live.metrics
        loop = asyncio.get_running_loop()
        packets_before_timers = 0
        while not self._live.left.is_set():
            wake.clear()
            now = now_ms()
            if packets_before_timers <= 0:
                packets_before_timers = self._inbox.backlog
            while taken := self._inbox.take(1):
                packets_before_timers -= 1
                data, source = taken[0]
                metrics.count("memberlist.udp.received", len(data))
                if self.settings.allows(source[0]) and not self._live.is_silent:
                    core.receive_packet(data, source, now)
                if now_ms() - now >= _STEP_MS:
                    break
            if packets_before_timers <= 0:
                core.advance(now)
            for output in core.take_output():
                self._perform(output)
            for measured in core.swim.take_measured():
                metrics.record(measured)
            if wake.is_set():
                await asyncio.sleep(0)  # a flood of packets must not starve the other tasks
                continue
            timer = loop.call_later((core.next_deadline_ms() - now_ms()) / 1000, wake.set)
            try:
                await wake.wait()
            finally:
                timer.cancel()

    def _perform(self, output: PoolOutput) -> None:
        match output:
            case SendPacket(address, data):
                if not self._live.is_silent and self._inbox.send(data, address):
                    self._live.metrics.count("memberlist.udp.sent", len(data))
            case OpenStream():
                self._live.spawn(self._streams.exchange(output))
            case JoinFinished():
                self._joins.finished(output)
            case JoinUnconfirmed(address):
                self._log.warning(
                    "the member that we joined refused us, see its log: peer=%s",
                    format_address(address),
                )
            case Deliver(event):
                self._deliver(event)
            case QueryAnswer(query_id) | QueryClosed(query_id):
                if query_id in self._answers:
                    self._answers[query_id].put_nowait(output)
            case PersistKeyring():
                self._live.spawn(self._files.persist_keyring(output))
            case SnapshotWrite():
                self._files.save_snapshot(output)
            case Left():
                self._live.left.set()
            case LogNotice(is_of_probe=True) if lost := self._lost_address():
                self._report_lost_address(lost)
            case LogNotice(message, fields, is_warning):
                level = logging.WARNING if is_warning else logging.DEBUG
                self._log.log(level, "%s: %s" if fields else "%s%s", message, fields)
            case _:
                raise AssertionError(f"an output that the shell does not know: {output}")

    def _lost_address(self) -> str:
        """Return an IP address of this member that the host no longer has, or ""."""
        return next((each[0] for each in self._local_addresses if not is_local(each)), "")

    def _report_lost_address(self, address: str) -> None:
        if now_ms() >= self._next_address_error_ms:
            self._next_address_error_ms = now_ms() + _ADDRESS_ERROR_INTERVAL_MS
            self._log.error(
                "this host no longer has the agent's address, so other agents cannot reach it; "
                "give the address back, or restart the agent with the new address: address=%s",
                address,
            )

    def _deliver(self, event: SerfEvent) -> None:
        self._live.metrics.count_event(event)
        if isinstance(event, MemberEvent):
            kind = event.kind.name
            member = event.member
            # Keep Consul's wording, such as EventMemberJoin, because operators search for it.
            # Updates are only DEBUG: every member would log every change of tags.
            level = logging.DEBUG if event.kind is MemberEventKind.UPDATE else logging.INFO
            text = "serf: EventMember%s: %s %s"
            self._log.log(level, text, kind.title(), member.name, member.address)
            self._foreign.member_changed(event)
            if member.name != self.settings.name:
                self._files.member_met()
        self._listeners.put(event)

    # Joining and leaving.

    async def join(self, addresses: Sequence[str], *, default_port: int = 8301) -> int:
        """Join through each address (`host`, `host:port`). Returns the number of nodes reached.

        User events from before the join are not delivered. If no node was reached, raises
        `Unavailable` with the reason for each address, or `OtherCluster` if a node belongs to
        another cluster. A pool that refuses this member sends no error; we log a warning a few
        seconds later.
        """
        return await self._joins.join(addresses, default_port)

    async def follow(self, addresses: Sequence[str], *, default_port: int) -> int:
        """Join agents of another cluster, if no server of this client agent's cluster is alive.

        Returns the number of nodes reached.
        """
        return await self._joins.follow(addresses, default_port)

    def reconnect(self, member: Member) -> None:
        """Exchange states with a member soon. The result is only logged."""
        self._live.now().swim.reconnect(member.name, (member.address, member.port))

    def enter_cluster(self, cluster: str) -> None:
        """Announce this agent's cluster, and refuse the members of other clusters from now on."""
        self._live.now().serf.clusters.enter(cluster)

    def refused_servers(self) -> MutableMapping[str, Member]:
        """The servers of this datacenter that were refused for their cluster id, by address.

        The caller deletes a server that has stopped, or is no longer part of another cluster.
        """
        return self._live.running.serf.clusters.refused_servers

    async def leave(self) -> None:
        """Leave gracefully. Returns when the news had time to spread; `run` then ends too."""
        if not self._live.left.is_set():
            self._live.now().serf.leaving.begin()
            await self._live.left.wait()

    async def force_leave(self, name: str, *, prune: bool = False) -> None:
        """Declare that another member has left. Raises `NotFound`."""
        core = self._live.now()
        if name not in (member.name for member in core.serf.members):
            raise NotFound(f"No node found with name '{name}'")
        core.serf.intents.force_leave(name, prune=prune)

    # State.

    @property
    def address(self) -> Address:
        """The address at which other members reach this one."""
        member = self.local_member()
        return member.address, member.port

    def members(self) -> list[Member]:
        """Return all members, whatever their status, sorted by name."""
        return sorted(self._live.running.serf.members, key=lambda member: member.name)

    @property
    def member_count(self) -> int:
        return self.statistics()["members"]

    def local_member(self) -> Member:
        return self._live.running.serf.local_member

    def coordinate(self, name: str | None = None) -> Coordinate | None:
        """Return this member's coordinate, or the last one that the member `name` sent."""
        serf = self._live.running.serf
        return serf.coordinate if name is None else serf.coordinate_of(name)

    @property
    def is_answered(self) -> bool:
        """Whether any member has answered a probe in the last ten probe intervals."""
        return self._live.running.swim.is_answered

    def statistics(self) -> dict[str, int]:
        core = self._live.running
        return {
            **core.serf.statistics(),
            "health_score": core.swim.health_score,
            "packets_dropped": self._inbox.dropped,
        }

    def listen(self) -> EventStream:
        """Return the stream of member, user and query events from now on."""
        return self._listeners.add()

    # Tags, events and queries.

    def set_tags(self, tags: Mapping[str, str]) -> None:
        """Replace our tags and announce them to all members. Raises `TooLarge`."""
        self._live.now().serf.set_tags(tags)

    def user_event(self, name: str, payload: bytes = b"", *, coalesce: bool = False) -> None:
        """Send an event to all members, including this one. Raises `TooLarge`."""
        self._live.now().serf.events.fire(name, payload, coalesce=coalesce)

    def respond(self, query: QueryEvent, payload: bytes) -> None:
        """Answer a query.

        Raises `TooLarge`, `TimedOut`, or `LocalProtocolError` if it was already answered.
        """
        self._live.now().serf.queries.respond(query, payload)

    async def query(self, question: NewQuery) -> AsyncGenerator[QueryAnswer]:
        """Yield answers (and acknowledgements) until the timeout. Raises `TooLarge`.

        Close the iterator to stop earlier.
        """
        self._live.raise_if_left()
        queries = self._live.now().serf.queries
        query_id = queries.ask(question)
        self._answers[query_id] = asyncio.Queue()
        try:
            while isinstance(output := await self._answers[query_id].get(), QueryAnswer):
                yield output
        finally:
            del self._answers[query_id]
            queries.close(query_id)

    def keys(self) -> tuple[bytes, ...]:
        """Return the encryption keys of this member, primary first."""
        return self._ring.keys if self._ring else ()

    async def change_keys(
        self, operation: KeyOperation, key: bytes = b"", relay_factor: int = 0
    ) -> PoolKeys:
        """List or change the encryption keys of all members.

        Returns the answers of all members, or those that came before the timeout.
        """
        name = key_queries.NAMES[operation]
        payload = key_queries.encode_request(key)
        question = NewQuery(name=name, payload=payload, relay_factor=relay_factor)
        return key_queries.tally(*await self.ask_all(question), wan=self.settings.label == "wan")

    async def ask_all(self, question: NewQuery) -> tuple[int, dict[str, bytes]]:
        """Query all members. Returns the number of live members, and the answers by node name."""
        alive = sum(member.status is MemberStatus.ALIVE for member in self.members())
        answers: dict[str, bytes] = {}
        async with aclosing(self.query(question)) as stream:
            async for answer in stream:
                answers[answer.node] = answer.payload
                if len(answers) >= alive:
                    break
        return alive, answers
