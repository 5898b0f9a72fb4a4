"""One member of one gossip pool: connects the parts of the shell for the rest of the agent.

`start` binds the port and makes this agent the only member of a new pool. `run` serves until
`leave` is complete or the task is cancelled. Cancelling frees all resources, but the other members
see a crash. Run it in a task of the owner's group.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing

from registry.errors import NotFound, Rejected
from registry.membership.addresses import Address, format_address
from registry.membership.serf import key_queries
from registry.membership.serf.filters import Filter
from registry.membership.serf.query_handling import NewQuery
from registry.membership.serf.values import QueryAnswer, QueryEvent
from registry.membership.settings import PoolSettings
from registry.membership.shell.answers import Answers
from registry.membership.shell.delivery import Delivery
from registry.membership.shell.effects import Effects
from registry.membership.shell.files import PoolFiles
from registry.membership.shell.joins import Joins
from registry.membership.shell.listeners import EventStream, Listeners
from registry.membership.shell.live_core import LiveCore, now_ms
from registry.membership.shell.loop import GossipLoop
from registry.membership.shell.networks import AllowedNetworks, NetworkRules
from registry.membership.shell.sockets import PacketInbox, bind
from registry.membership.shell.startup import SavedState, build
from registry.membership.shell.streams import Streams
from registry.membership.shell.tasks import PoolTasks
from registry.values.coordinates import Coordinate
from registry.values.gossip_keys import KeyOperation, PoolKeys
from registry.values.members import Member, MemberStatus


class GossipPool:
    """One member of one gossip pool."""

    def __init__(self, settings: PoolSettings) -> None:
        self._settings = settings
        self._log = log = logging.getLogger(f"registry.membership.{settings.label}")
        self._saved = SavedState()
        self._tcp: asyncio.Server | None = None
        self._live = live = LiveCore(settings.label.upper())
        self._tasks = tasks = PoolTasks()
        self._inbox = PacketInbox(live.wake.set)
        self._networks = networks = AllowedNetworks(settings.allowed_networks)
        self._listeners = Listeners()
        self._files = PoolFiles(settings, live, tasks, log)
        self._streams = Streams(settings, live, tasks, networks, log)
        self._joins = Joins(live, log)
        self._answers = Answers(live)
        effects = Effects(
            live=live,
            inbox=self._inbox,
            streams=self._streams,
            joins=self._joins,
            answers=self._answers,
            files=self._files,
            delivery=Delivery(self._listeners, settings.meter, log),
            meter=settings.meter,
            log=log,
        )
        self._loop = GossipLoop(live, self._inbox, networks, effects)

    # Start and end.

    async def start(self) -> None:
        """Read the files, bind the port, and be the only member of a pool. Raises `ConfigError`."""
        self._saved = await self._files.read()
        udp, tcp = bind(self._settings.bind)
        bound = (self._settings.bind[0], tcp.getsockname()[1])
        host, port = self._settings.advertise or bound
        try:
            self._begin((host, port or bound[1]))
            loop = asyncio.get_running_loop()
            await loop.create_datagram_endpoint(lambda: self._inbox, sock=udp)
            self._tcp = await asyncio.start_server(self._streams.accept, sock=tcp)
        except BaseException:
            udp.close()
            tcp.close()
            self.close()
            raise
        self._log.info(
            "gossip is up: address=%s encrypted=%s", format_address(bound), self.is_encrypted
        )

    def _begin(self, advertise: Address) -> None:
        rules = NetworkRules(self._networks, self._settings.rules)
        self._live.begin(
            build(self._settings, self._saved, address=advertise, rules=rules, now_ms=now_ms())
        )

    async def run(self) -> None:
        """Serve until this member has left.

        Raises `Rejected` if most of the pool knows another node by our name. This member then stops
        without leaving, because a leave intent carries only the name and would remove that node.
        """
        try:
            async with asyncio.TaskGroup() as group:
                self._tasks.open(group)
                writer = group.create_task(self._files.run_snapshot_writes())
                rejoin = group.create_task(self._joins.rejoin(self._last_addresses()))
                try:
                    await self._loop.run()
                finally:
                    self._tasks.close()
                rejoin.cancel()
                self._tasks.cancel()
                self._files.end_snapshot_writes()
                await writer
        finally:
            self.close()
        if (lost := self._live.lost) is not None:
            raise Rejected(
                f"the name {self._settings.name} belongs to another member of the"
                f" {self._settings.label.upper()} pool: {lost.matching} of {lost.answers} answers"
                " were for us; choose another node name"
            )

    def _last_addresses(self) -> list[str]:
        """Return the addresses of the other members that were alive in the last run."""
        alive = self._saved.previous.alive
        return [address for name, address in alive.items() if name != self._settings.name]

    def close(self) -> None:
        """Close the sockets and end all waiting calls, without leaving. `run` ends with this."""
        self._inbox.close()
        if self._tcp is not None:
            self._tcp.close()
        self._joins.close()
        self._answers.close()
        self._live.left.set()
        self._listeners.close()
        self._files.close()

    # Joining and leaving.

    async def join(self, addresses: Sequence[str], *, default_port: int = 8301) -> int:
        """Join through each address (`host`, `host:port`). Returns the number of nodes reached.

        Earlier events are not delivered. Raises `Unavailable`, with the reason for each address, if
        no node was reached. A pool that refuses this member reports that only in its own log; a
        warning follows in ours a few seconds later.
        """
        return await self._joins.join(addresses, default_port)

    async def leave(self) -> None:
        """Leave gracefully. Returns when the news had time to spread; `run` then ends too."""
        if not self._live.left.is_set():
            self._live.now().serf.leave()
            await self._live.left.wait()

    async def force_leave(self, name: str, *, prune: bool = False) -> None:
        """Declare that another member has left. Raises `NotFound`."""
        core = self._live.now()
        if name not in (member.name for member in core.serf.members):
            raise NotFound(f"No node found with name '{name}'")
        core.serf.force_leave(name, prune=prune)

    # State.

    @property
    def address(self) -> Address:
        """The address at which other members reach this one."""
        member = self.local_member()
        return member.address, member.port

    @property
    def is_encrypted(self) -> bool:
        return self._saved.ring is not None

    def members(self) -> list[Member]:
        """Return all members, whatever their status, sorted by name."""
        return sorted(self._live.running.serf.members, key=lambda member: member.name)

    def local_member(self) -> Member:
        return self._live.running.serf.local_member

    def coordinate(self, name: str | None = None) -> Coordinate | None:
        """Return this member's coordinate, or the last one that the member `name` sent."""
        serf = self._live.running.serf
        return serf.coordinate if name is None else serf.coordinate_of(name)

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
        self._live.now().serf.user_event(name, payload, coalesce=coalesce)

    def respond(self, query: QueryEvent, payload: bytes) -> None:
        """Answer a query. Raises `TooLarge`, `TimedOut`, and `LocalProtocolError` a second time."""
        self._live.now().serf.respond(query, payload)

    def query(
        self,
        name: str,
        payload: bytes = b"",
        *,
        filters: Sequence[Filter] = (),
        timeout_s: float = 0.0,
        wants_acks: bool = False,
        relay_factor: int = 0,
    ) -> AsyncGenerator[QueryAnswer, None]:
        """Yield answers (and acknowledgements) until the timeout. Raises `TooLarge`.

        A timeout of 0 is the pool's default. Close the iterator to stop earlier.
        """
        question = NewQuery(
            name=name,
            payload=payload,
            filters=tuple(filters),
            timeout_ms=round(timeout_s * 1000),
            wants_acks=wants_acks,
            relay_factor=relay_factor,
        )
        return self._answers.ask(question)

    async def change_keys(
        self, operation: KeyOperation, key: bytes = b"", relay_factor: int = 0
    ) -> PoolKeys:
        """List or change the encryption keys of all members.

        Returns the answers of all members, or those that came before the timeout.
        """
        alive = sum(member.status is MemberStatus.ALIVE for member in self.members())
        name, payload = key_queries.NAMES[operation], key_queries.encode_request(key)
        answers: dict[str, bytes] = {}
        async with aclosing(self.query(name, payload, relay_factor=relay_factor)) as stream:
            async for answer in stream:
                answers[answer.node] = answer.payload
                if len(answers) >= alive:
                    break
        return key_queries.tally(alive, answers, wan=self._settings.label == "wan")
