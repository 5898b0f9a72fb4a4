"""The leader's part of leases: it answers renewals, and expires leases that get none.

As for sessions (`registry.server.expiry`), a renewal only moves a timer, unless an expiry has
already been proposed. A leader that may have missed renewals starts all timers again.
"""

import asyncio
import logging
from typing import Any, Final

from msgspec.structs import replace

from registry.agent.clock import Clock, pause
from registry.errors import NoLeader, NotLeader, Unavailable
from registry.features.leases.calls import History, HistoryCall
from registry.features.leases.state import (
    LAST_CHANGES,
    LEASE_TOPIC,
    LEASES,
    LEASES_INDEX,
    LEASES_TOPIC,
    ExpireLeases,
    Key,
    Receipt,
    RegisterLease,
    RenewLease,
    data_id_of,
    find_lease,
    is_confirmed,
    is_in_catalog,
    is_in_effect,
    key_of,
)
from registry.features.leases.timers import LeaseTimers
from registry.runtime.tasks import is_set_within
from registry.server.consensus import ClusterConsensus
from registry.server.expiry import RETRY_SECONDS
from registry.server.host import ReplicatedState
from registry.server.long_reads import read_on_snapshot
from registry.server.writes.large_nodes import GROUP_MAX
from registry.server.writes.steps import Proceed, Write
from registry.state.base import ReadOptions, max_index
from registry.state.catalog.records import renewal_topic
from registry.state.tables import rows_under
from registry.state.topics import ALL, Topic
from registry.storage.store import Reader
from registry.values.leases import Lease

logger = logging.getLogger("registry.server.expiry")

#: How long a call to a new leader waits for `LeaseKeeper.run` to start.
_START_S: Final = 3.0


class LeaseKeeper:
    """Keeps the timers of all leases on the leader. `run` is its leader task."""

    def __init__(self, state: ReplicatedState, consensus: ClusterConsensus, clock: Clock) -> None:
        self._state = state
        self._machine = state.machine
        self._consensus = consensus
        self._clock = clock
        self._timers = LeaseTimers(clock)
        self._is_running = asyncio.Event()
        self._since_s = 0.0
        self._first_index = 0
        #: The leases whose expiry was proposed, and has no outcome yet.
        self._expiring: tuple[Key, ...] = ()
        self._machine.topics.listen(self._state_changed)

    # Requests

    async def renew(self, write: Write, proceed: Proceed) -> Any:
        """Intercept a write of a lease, and answer it without the log if it changes nothing."""
        command = write.command
        assert isinstance(command, RegisterLease | RenewLease)
        await self._state.read_barrier(ReadOptions())
        reader = self._machine.reader
        lease = held = command.renews(reader)
        if lease is None:
            if isinstance(command, RenewLease):
                return self._receipt(None)
            held = find_lease(reader, command.lease.service.name, command.lease.service.id)
        # Restart the timer before the write, so that no expiry is proposed right after it.
        if held and self._is_running.is_set():
            self._timers.start(command.key, replace(held, has_lapsed=False))
        if lease and self._machine.topics.count(topic := renewal_topic(*command.key)):
            self._machine.topics.publish(frozenset({topic}))
        if lease and is_in_effect(reader, lease) and command.key not in self._expiring:
            return self._receipt(lease)
        result = await proceed(write)
        return self._receipt(result.lease) if isinstance(result, Receipt) else result

    async def history(self, call: HistoryCall) -> History:
        await self._state.read_barrier(ReadOptions())
        if not await is_set_within(self._is_running, _START_S):
            raise NoLeader
        reader = self._machine.reader
        led_s = self._clock.monotonic() - self._since_s
        last_changes = {each.data_id: each.index for each in LAST_CHANGES.scan(reader)}
        return History(data_id_of(reader), led_s, self._first_index, last_changes)

    def _receipt(self, lease: Lease | None) -> Receipt:
        reader = self._machine.reader
        return Receipt(lease, data_id_of(reader), lease is None or is_confirmed(reader, lease))

    # Timers

    async def run(self) -> None:
        self._since_s = self._clock.monotonic()
        self._first_index = max_index(self._machine.reader, LEASES_INDEX)
        self._is_running.set()
        try:
            while True:
                await self._consensus.can_detect_failures.wait()
                generation = self._machine.generation
                await self._start_all()
                while await self._timers.wake.wait() and self._has_heard_all(generation):
                    await self._judge(self._timers.take_due(GROUP_MAX))
                    await asyncio.sleep(0)
        finally:
            self._is_running.clear()
            self._timers.clear()

    def _has_heard_all(self, generation: int) -> bool:
        is_same_state = generation == self._machine.generation
        return (
            is_same_state
            and self._consensus.can_detect_failures.is_set()
            and not self._timers.has_stalled
        )

    async def _start_all(self) -> None:
        self._timers.clear()
        if not any(rows_under(self._machine.reader, LEASES.prefix, limit=1)):
            return
        for at, key in enumerate(await read_on_snapshot(self._machine.snapshot(), _all_keys)):
            self._follow(key)
            if at % GROUP_MAX == 0:
                await asyncio.sleep(0)

    def _state_changed(self, topics: frozenset[Topic]) -> None:
        if ALL in topics:
            self._timers.wake.set()
        if LEASES_TOPIC in topics and self._is_running.is_set():
            for _, name, service_id in sorted(it for it in topics if it[0] == LEASE_TOPIC):
                self._follow((str(name), str(service_id)))

    def _follow(self, key: Key) -> None:
        if lease := LEASES.get(self._machine.reader, *key):
            self._timers.start(key, lease)
        else:
            self._timers.forget(key)

    async def _judge(self, due: list[Key]) -> None:
        lapsed = []
        removed = []
        for key in due:
            if self._timers.has_lapsed(key) or not is_in_catalog(self._machine.reader, key):
                removed.append(key)
            else:
                lapsed.append(key)
        if lapsed or removed:
            await self._expire(ExpireLeases(lapsed=tuple(lapsed), removed=tuple(removed)))

    async def _expire(self, command: ExpireLeases) -> None:
        self._expiring = (*command.lapsed, *command.removed)
        try:
            await self._state.propose(command)
        except NotLeader:
            raise
        except Unavailable as error:
            logger.warning("could not expire leases: error=%s", error)
            await pause(self._clock, RETRY_SECONDS)
        finally:
            for key in self._expiring:
                self._timers.retry(key, RETRY_SECONDS)
            self._expiring = ()


def _all_keys(reader: Reader) -> list[Key]:
    return [key_of(each.service.name, each.service.id) for each in LEASES.scan(reader)]
