"""This server's requests that wait for consensus, with the futures of their callers."""

import asyncio
import heapq
import itertools
import time
from collections import deque
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any

import msgspec

from registry.errors import NotLeader, OutcomeUnknown, Overloaded, Rejected, Unavailable
from registry.raft.core import RaftCore
from registry.raft.messages import Entry, EntryKind
from registry.raft.ready import RaftRole, Ready
from registry.raft.shell.metrics import RaftMetrics
from registry.raft.shell.settings import RaftSettings

#: A group of proposals is appended at once when it reaches this count or this size.
GROUP_ENTRIES = 64
_GROUP_BYTES = 64 << 10

#: A group that is not full waits while this many earlier groups are uncommitted. With two, the
#: followers can write one group while their replies for the other are on the way.
_GROUPS_IN_FLIGHT = 2


def fail(future: asyncio.Future[Any], error: Exception) -> None:
    """Set the exception, unless the caller was cancelled."""
    if not future.done():
        future.set_exception(error)


class Waiters(list[asyncio.Future[None]]):
    """The futures of the callers that wait for one event."""

    def join(self) -> asyncio.Future[None]:
        """Return a new future, which `resolve` completes."""
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.append(future)
        return future

    def resolve(self) -> None:
        """Complete all futures: the event has happened."""
        for future in self:
            if not future.done():
                future.set_result(None)
        self.clear()

    def refuse(self, leader_id: str | None) -> None:
        """Fail each future with its own `NotLeader` exception."""
        for future in self:
            fail(future, NotLeader(leader_id))


class _Proposal(msgspec.Struct):
    """A command, and the future for its result."""

    data: bytes
    kind: EntryKind
    future: asyncio.Future[Any]
    term: int = 0  # the term of its entry, once it is appended
    appended_s: float = 0.0


class Proposals:
    """This server's own proposals, from the call to the result.

        add ─> waits for the next step ─ append_to(core) ─> appended, by index ─ answer ─> result

    A proposal that fails before the append will definitely not take effect. After the append, the
    outcome of a failure is unknown (R-66).

    Proposals are appended in groups. A group costs a storage write, a sync and messages, whatever
    its size. So proposals gather while the disk or the followers are busy with earlier groups: the
    slower these are, the larger the groups. A single writer never waits (R-11).
    """

    def __init__(
        self, settings: RaftSettings, wake: Callable[[], None], metrics: RaftMetrics
    ) -> None:
        """`wake` schedules the loop's next step, which must call `append_to`."""
        self._settings = settings
        self._wake = wake
        self._metrics = metrics
        self._loop: asyncio.AbstractEventLoop | None = None
        # The last index of each recently appended group.
        self._group_ends: deque[int] = deque(maxlen=_GROUPS_IN_FLIGHT)
        self._waiting_bytes = 0
        self._waiting: list[_Proposal] = []
        self._appended: dict[int, _Proposal] = {}  # by index
        self._bytes = 0  # total size of the waiting and the appended proposals

    def add(self, data: bytes, kind: EntryKind) -> asyncio.Future[Any]:
        """Queue a command; returns a future for its result. Raises `Overloaded`."""
        waiting = len(self._waiting)
        size = len(data)
        count = waiting + len(self._appended)
        # Check the limits per proposal here. The core's own check would refuse a whole group.
        too_many_bytes = self._bytes + size > self._settings.proposal_bytes_max
        if count >= self._settings.proposals_max or too_many_bytes:
            raise Overloaded(f"{count} commands are waiting to be committed; retry later")
        if self._loop is None:
            # Cached, because the lookup makes a system call.
            self._loop = asyncio.get_running_loop()
        future: asyncio.Future[Any] = self._loop.create_future()
        self._waiting.append(_Proposal(data, kind, future))
        self._bytes += size
        self._waiting_bytes += size
        if not waiting or waiting + 1 == GROUP_ENTRIES or self._waiting_bytes >= _GROUP_BYTES:
            self._wake()
        return future

    def _keeps_gathering(self, core: RaftCore, is_syncing: bool) -> bool:
        """Whether to hold the proposals for a larger group.

        This needs no timer: the end of a sync and a commit both wake the loop.
        """
        is_full = len(self._waiting) >= GROUP_ENTRIES or self._waiting_bytes >= _GROUP_BYTES
        if is_full or not self._appended or core.role is not RaftRole.LEADER:
            return False
        ends = self._group_ends
        return is_syncing or (len(ends) == _GROUPS_IN_FLIGHT and ends[0] > core.commit_index)

    def append_to(self, core: RaftCore, *, is_syncing: bool) -> None:
        """Append the waiting proposals to the log, unless it pays to wait for a larger group."""
        if not self._waiting or self._keeps_gathering(core, is_syncing):
            return
        proposals, self._waiting, self._waiting_bytes = self._waiting, [], 0
        for kind, group in itertools.groupby(proposals, key=attrgetter("kind")):
            batch = list(group)
            try:
                positions = core.propose([proposal.data for proposal in batch], kind)
            except (Rejected, Unavailable) as error:
                for proposal in batch:
                    self._bytes -= len(proposal.data)
                    fail(proposal.future, error)
                continue
            metrics = self._metrics
            now_s = time.perf_counter()
            count = metrics.count_barrier if kind is EntryKind.BARRIER else metrics.count_command
            count(len(batch))
            for proposal, (term, index) in zip(batch, positions, strict=True):
                proposal.term = term
                proposal.appended_s = now_s
                self._appended[index] = proposal
        self._group_ends.append(core.last_index)

    def expect(self, term: int, index: int, future: asyncio.Future[Any]) -> None:
        """Resolve `future` when the entry with this term and index is applied."""
        self._appended[index] = _Proposal(
            b"", EntryKind.CONFIGURATION, future, term, time.perf_counter()
        )

    def answer(
        self,
        entries: Sequence[Entry],
        results: Sequence[Any],
        leader_id: str | None,
        committed_s: float,
    ) -> None:
        """Resolve the futures of applied entries. `committed_s` is a `time.perf_counter`."""
        if not self._appended:
            return
        if (oldest := self._appended.get(entries[0].index)) is not None:
            self._metrics.time_commit((committed_s - oldest.appended_s) * 1000)
        for entry, result in zip(entries, results, strict=True):
            appended = self._appended.pop(entry.index, None)
            if appended is None:
                continue
            self._bytes -= len(appended.data)
            if appended.future.done():
                continue  # the caller was cancelled
            if appended.term == entry.term:
                appended.future.set_result(result)
            else:
                # Another leader's entry is committed at this index, so the proposal is lost for
                # good.
                appended.future.set_exception(NotLeader(leader_id))

    def fail_appended(self, reason: str) -> None:
        """Fail the appended proposals: this server will not learn their outcome."""
        for appended in self._appended.values():
            self._bytes -= len(appended.data)
            fail(appended.future, OutcomeUnknown(f"outcome unknown: {reason}"))
        self._appended.clear()
        self._group_ends.clear()
        self._wake()  # the waiting proposals fail in the next step

    def end(self) -> None:
        self.fail_appended("the server stopped")
        for proposal in self._waiting:
            fail(proposal.future, NotLeader(None))
        self._waiting.clear()


class WaitingReads:
    """This server's waiting reads, from the call until the applied state may answer them.

        add ─> wanted ─ begin ─> core confirms leadership ─ confirm ─> index is applied ─> resolved

    The core sees all reads that arrive between two steps as one. See `registry.raft.reads`.
    """

    def __init__(self) -> None:
        self._wanted = {True: Waiters(), False: Waiters()}  # key: whether the reads are consistent
        self._contexts = itertools.count(1)
        self._begun: dict[int, Waiters] = {}  # by context
        #: Confirmed reads that wait until their index is applied: (index, context, waiters).
        self._confirmed: list[tuple[int, int, Waiters]] = []

    def add(self, *, consistent: bool) -> asyncio.Future[None]:
        return self._wanted[consistent].join()

    def begin(self, core: RaftCore) -> None:
        """Pass the reads that arrived since the last step to the core."""
        for consistent, waiters in self._wanted.items():
            if not waiters:
                continue
            context = next(self._contexts)
            try:
                core.read(context, consistent=consistent)
            except Unavailable as error:
                for future in waiters:
                    fail(future, error)
            else:
                self._begun[context] = waiters
            self._wanted[consistent] = Waiters()

    def confirm(self, ready: Ready, core: RaftCore) -> None:
        """Fail `ready.failed_reads`, and answer `ready.reads` once their index is applied."""
        for context in ready.failed_reads:
            self._begun.pop(context, Waiters()).refuse(core.leader_id)
        for read in ready.reads:
            waiters = self._begun.pop(read.context, Waiters())
            heapq.heappush(self._confirmed, (read.index, read.context, waiters))
        self.wake(core)

    def wake(self, core: RaftCore) -> None:
        """Resolve the confirmed reads whose index is applied."""
        while self._confirmed and self._confirmed[0][0] <= core.applied_index:
            heapq.heappop(self._confirmed)[2].resolve()

    def leadership_lost(self, leader_id: str | None) -> None:
        """Fail all reads with `NotLeader`, even confirmed ones, so that the server forwards them.

        A confirmed read waits until this server has applied its index, which needs the local disk.
        If this server lost leadership because its disk hangs, that wait would never end.
        """
        confirmed = (waiters for _, _, waiters in self._confirmed)
        for waiters in [*self._begun.values(), *confirmed]:
            waiters.refuse(leader_id)
        self._begun.clear()
        self._confirmed.clear()

    def end(self) -> None:
        self.leadership_lost(None)
        for waiters in self._wanted.values():
            waiters.refuse(None)
