"""Forwards lease requests from an agent to the servers, and remembers each lease for its TTL.

Servers that return without data or with an old state lack leases, and their holders only learn that
at the next renewal. So the agent registers them again in its full sync, for which discovery waits
(`registry.state.data_loss`). It uses the holder's token, and keeps nothing on disk.
"""

import logging
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from itertools import count
from typing import Final

import msgspec

from registry.agent.caller import Caller
from registry.agent.facade import AgentFacade
from registry.agent.local.anti_entropy import WRITES_AT_ONCE
from registry.errors import CommandRefused, RegistryError, Rejected, Unavailable
from registry.features.leases.calls import History, HistoryCall
from registry.features.leases.state import (
    DeregisterLease,
    Key,
    Receipt,
    RegisterLease,
    RenewLease,
    key_of,
)
from registry.runtime.fairness.fair_order import FairOrder
from registry.runtime.fairness.flow_keys import current_caller
from registry.runtime.tasks import task_group
from registry.state.base import Refused
from registry.values.leases import Lease

logger = logging.getLogger("registry.agent")

#: The memory limit for remembered leases. At the limit, the caller (token and address) that uses
#: the most memory loses its oldest lease.
MEMORY_BYTES_MAX: Final = 32 << 20
_ENTRY_BYTES: Final = 600

_decode = msgspec.msgpack.Decoder(Lease).decode


class _Entry(msgspec.Struct, kw_only=True):
    encoded: bytes
    token: str
    data_id: str
    index: int
    registered_ms: int
    ttl_s: float
    #: `confirmed_s` is when the leader last confirmed the lease. `heard_s` is when its holder last
    #: tried to renew it. Both are monotonic times.
    confirmed_s: float
    heard_s: float

    def is_lost(self, history: History, now: float) -> bool:
        if self.data_id != history.data_id:
            return self.index > history.last_changes.get(self.data_id, 0)
        is_of_former_leader = self.confirmed_s < now - history.led_s
        return is_of_former_leader and self.index > history.first_index


class LeaseRelay:
    """Sends and remembers the leases of one agent."""

    def __init__(self) -> None:
        self._entries: dict[Key, _Entry] = {}
        self._order = FairOrder[Key]()

    async def hold(self, caller: Caller, command: RegisterLease | RenewLease) -> Lease | None:
        """Register or renew a lease, and return it.

        Returns None if the holder must register again. Raises `CommandRefused`.
        """
        if entry := self._own_entry(caller, command.key):
            entry.heard_s = time.monotonic()  # the holder is alive, even if the write fails
        receipt = await caller.write(command)
        if isinstance(receipt, Refused):
            raise CommandRefused(receipt.reason, receipt.kind)
        if caller.is_home and not self._knows_more(command, receipt):
            if receipt.lease:
                self._remember(command.key, receipt.lease, caller.token, receipt.data_id)
            elif entry:
                self._forget(command.key)
        return receipt.lease if receipt.is_confirmed else None

    async def deregister(self, caller: Caller, command: DeregisterLease) -> bool:
        key = key_of(command.service, command.id)
        if self._own_entry(caller, key):
            self._forget(key)  # never restore this lease, even if the write fails
        was_there = await caller.write(command)
        if isinstance(was_there, Refused):
            raise CommandRefused(was_there.reason, was_there.kind)
        if was_there and caller.is_home:
            self._forget(key)
        return was_there

    async def restore(self, agent: AgentFacade) -> None:
        """Register the leases that the servers have lost. Raises `RegistryError`."""
        now = time.monotonic()
        for key in [key for key, it in self._entries.items() if now > it.heard_s + it.ttl_s]:
            self._forget(key)
        if not self._entries:
            return
        history = await Caller.of(agent, "").ask(HistoryCall())
        now = time.monotonic()
        lost = _in_turns(each for each in self._entries.items() if each[1].is_lost(history, now))
        async with task_group() as group:
            for _ in range(WRITES_AT_ONCE):
                group.create_task(self._register_again(agent, lost))

    async def _register_again(self, agent: AgentFacade, lost: Iterator[tuple[Key, _Entry]]) -> None:
        for key, entry in lost:
            if self._entries.get(key) is not entry:
                continue
            command = RegisterLease(
                lease=_decode(entry.encoded), datacenter=agent.config.datacenter
            )
            try:
                receipt = await Caller.of(agent, entry.token).write(command)
            except Rejected:
                continue  # the servers may have lost the lease's token too; the next sync retries
            if isinstance(receipt, Receipt) and receipt.lease:
                entry.data_id = receipt.data_id
                entry.index = receipt.lease.modify_index
                entry.confirmed_s = time.monotonic()

    def _own_entry(self, caller: Caller, key: Key) -> _Entry | None:
        entry = self._entries.get(key)
        return entry if entry and entry.token == caller.token and caller.is_home else None

    def _knows_more(self, command: RegisterLease | RenewLease, receipt: Receipt) -> bool:
        """Whether a renewal's answer shows that the servers have lost a registration we know."""
        if isinstance(command, RegisterLease) or not (entry := self._entries.get(command.key)):
            return False
        if receipt.lease is None:
            return receipt.data_id != entry.data_id
        return receipt.lease.registered_ms < entry.registered_ms

    def _remember(self, key: Key, lease: Lease, token: str, data_id: str) -> None:
        self._forget(key)
        now = time.monotonic()
        encoded = msgspec.msgpack.encode(lease)
        self._entries[key] = _Entry(
            encoded=encoded,
            token=token,
            data_id=data_id,
            index=lease.modify_index,
            registered_ms=lease.registered_ms,
            ttl_s=lease.ttl_ms / 1000,
            confirmed_s=now,
            heard_s=now,
        )
        address = "".join(current_caller.get()[-1:])
        self._order.put(key, (token, address), len(encoded) + _ENTRY_BYTES)
        while self._order.size > MEMORY_BYTES_MAX:
            self._forget(self._order.next_to_drop())

    def _forget(self, key: Key) -> None:
        if self._entries.pop(key, None):
            self._order.remove(key)


def _in_turns(entries: Iterable[tuple[Key, _Entry]]) -> Iterator[tuple[Key, _Entry]]:
    """Interleave the leases by token, and by service within a token.

    After a loss of data, service discovery resumes soon, even if this sync is unfinished. So one
    large token or service must not delay the leases of the others.
    """
    of_token, of_service = (defaultdict[str, Iterator[int]](count) for _ in range(2))
    by_service = sorted(entries, key=lambda each: next(of_service[each[0][0]]))
    return iter(sorted(by_service, key=lambda each: next(of_token[each[1].token])))


class RestoreLeases(msgspec.Struct, frozen=True):
    """The step of an agent's sync that registers lost leases again."""

    agent: Callable[[], AgentFacade]

    async def before_sync(self) -> None:
        """Do nothing: leases are restored after the agent's own records."""

    async def after_sync(self) -> None:
        agent = self.agent()
        try:
            await agent.part(LeaseRelay).restore(agent)
        except Unavailable:
            raise
        except RegistryError as error:
            logger.warning("the servers do not accept leases: error=%s", error)
