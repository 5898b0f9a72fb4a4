"""Makes the calls to the engine for one `ExternalLogCore`, and passes the answers to it.

    follow: read, wait, read, …  ──> lease, read to the end ──> lead: append or read; renew; trim
       ^                                                          │
       └───────────────────────── release the lease ──────────────┘

One append or read is in flight at a time, and the next batch gathers meanwhile. An append whose
answer is lost is sent again. It names its position, so the engine takes it only once.
"""

import asyncio
import itertools
import logging
from collections.abc import Callable, Sequence
from contextlib import aclosing, suppress

from registry.errors import EngineUnavailable
from registry.hooks import AppendRefused, LogTrimmed
from registry.raft.external_log.core import ExternalLogCore
from registry.raft.external_log.holder import BATCH_ENTRIES, LeaseHolder
from registry.raft.messages import Entry
from registry.raft.ready import RaftRole
from registry.raft.shell.engine import records
from registry.raft.shell.engine.connection import LogConnection, new_holder_name
from registry.raft.shell.engine.history.comparison import EntriesLost
from registry.raft.shell.engine.history.recovery import History
from registry.raft.shell.engine.history.terms import store_terms
from registry.raft.shell.engine.liveness.connectivity import Connectivity
from registry.raft.shell.engine.ownership.bindings import BindingKeeper
from registry.raft.shell.engine.snapshots.compaction import EngineCompaction
from registry.raft.shell.engine.snapshots.loader import SnapshotLoader
from registry.raft.shell.inbox import Inbox
from registry.raft.shell.parts import ShellParts
from registry.raft.shell.reports import EngineHealth
from registry.runtime.tasks import is_set_within, task_group

logger = logging.getLogger("registry.raft")

#: Per lease period: how often a leader renews its lease, and how often a failed call is retried.
_RENEWALS, _ATTEMPTS = 4, 16

#: A leader compares its log with the engine's at every n-th renewal, because a failover behind a
#: proxy may lose entries without any call failing.
_RENEWALS_PER_COMPARISON = 8

#: The interval of the engine's health check, in lease periods.
_CHECK_LEASES = 3


class EngineCalls:
    """Makes a server's calls to the log engine, as follower or leader, until the next migration.

    The Raft loop calls `stepped` after each of its steps.
    """

    def __init__(
        self,
        core: ExternalLogCore,
        parts: ShellParts,
        inbox: Inbox,
        health: EngineHealth,
        loader: SnapshotLoader,
    ) -> None:
        self._core = core
        self._parts = parts
        self._inbox = inbox
        self._health = health
        self._loader = loader
        self._log_generation = log_generation = core.config.log_generation
        tick_s = parts.settings.tick_ms / 1000
        self._lease_s = core.engine_lease_ticks * tick_s
        # A call times out after half the time for which a leader waits for the engine before it
        # resigns, so the leader can retry once.
        limit_s = core.patience_ticks * tick_s / 2
        self._engine = LogConnection(
            parts.open_log, log_generation.engine, log_generation.name, limit_s
        )
        self.connectivity = Connectivity(core, parts, inbox, self._engine, health)
        self.history = History(core, parts, inbox, health, self._engine, self._lease_s)
        self._binding = BindingKeeper(
            self._engine,
            parts,
            core,
            health,
            self.history.generations,
            lambda: inbox.submit(core.request_sync),
        )
        self._holder_name = new_holder_name(parts)
        #: Index and checksum of the last entry known to be both in our log and in the engine's.
        #: Index 0 means that the logs must be compared first.
        self._last = 0, 0
        self._alarms: dict[Callable[[], object], Callable[[], object]] = {}  # condition -> action
        #: Set when the settings of the engine may have changed.
        self.reloaded = asyncio.Event()

    async def run(self) -> None:
        """Follow or lead until cancelled. Failed calls are repeated without end."""
        async with aclosing(self._engine), task_group() as group:
            group.create_task(self._follow_reloads())
            group.create_task(self.connectivity.run())
            while True:
                await self._binding.take()
                async with task_group() as bound:
                    work = bound.create_task(self._run_bound())
                    await self._binding.keep()
                    work.cancel()
                await self._in_step(lambda: self._core.resign("binding-lost"))

    async def _run_bound(self) -> None:
        self._last = 0, 0
        async with task_group() as group:
            group.create_task(self.connectivity.use_engine())
            group.create_task(self.history.inquiry.answer_challenges())
            group.create_task(self._check_engine())
            while True:
                try:
                    await self._take_part()
                except EngineUnavailable as error:
                    self._health.failed(error)
                    self._last = 0, 0
                await asyncio.sleep(self._lease_s / _ATTEMPTS)

    async def _take_part(self) -> None:
        try:
            await self._follow()
            await self._campaign()
        except EntriesLost as loss:
            self._last = 0, 0
            await self._binding.restore_owner()
            await self.history.repair(loss)

    def stepped(self) -> None:
        self.history.stepped()
        self._health.exchange_with(self._core)
        for condition in [each for each in self._alarms if each()]:
            self._alarms.pop(condition)()

    async def _follow_reloads(self) -> None:
        """After a config reload, reconnect to the engine with the new settings, until that works.

        The settings may have a new password that the database does not accept yet.
        """
        is_pending = False
        while True:
            if is_pending:
                is_new = await is_set_within(self.reloaded, self._lease_s)
            else:
                is_new = await self.reloaded.wait()
            self.reloaded.clear()
            try:
                await self._engine.reopen(self._reopened)
                is_pending = False
            except EngineUnavailable as error:
                is_pending = True
                if is_new:
                    text = "the log engine keeps its settings until the new ones work: error=%s"
                    logger.error(text, error.reason)

    def _reopened(self) -> None:
        logger.info("the log engine uses the reloaded settings")
        self.history.doubt()

    async def _check_engine(self) -> None:
        """Poll the engine for warnings. This also lets an idle follower notice an outage."""
        while True:
            try:
                self._health.described(await self._engine.describe())
                await self._engine.get("none")  # tests the login, which `describe` may not need
            except EngineUnavailable:
                self.history.doubt()  # triggers a read, which then reports the error
            await asyncio.sleep(_CHECK_LEASES * self._lease_s)

    # -- following ---------------------------------------------------------------------------

    async def _follow(self) -> None:
        """Copy entries from the engine. Returns once this server is a candidate and caught up."""
        core = self._core
        while True:
            core.is_overdue = False
            count = await self._read()
            if core.role is not RaftRole.CANDIDATE:
                self._health.succeeded()
                await self._wait()
            elif not count:
                return

    async def _wait(self) -> None:
        """Wait for the next entry. If its notification is lost, the leader's heartbeat wakes us."""
        core = self._core
        after = self._log_generation.position_of(self._core.last_index)

        def is_due() -> bool:
            return core.is_overdue or core.role is RaftRole.CANDIDATE

        with suppress(TimeoutError):
            async with asyncio.timeout(None) as waiting:
                self._alarms[is_due] = lambda: waiting.reschedule(0)
                try:
                    await self._engine.call(lambda log: log.wait(after), is_limited=False)
                finally:
                    self._alarms.pop(is_due, None)

    async def _read(self) -> int:
        """Copy the next entries from the engine to our log. Returns how many; 0 at the end."""
        await self._until(lambda: self._core.takes_entries)
        index = self._core.last_index
        try:
            if self._last[0] != index or self.history.is_in_doubt:
                self._last = index, await self.history.compare(index)
            announced = self._core.announced_index  # a later heartbeat may be newer than the read
            found = await self._engine.read(self._log_generation.position_of(index) + 1)
            if not found and announced > index:
                raise self.history.outdated()
            for start in range(0, len(found), BATCH_ENTRIES):
                batch = found[start : start + BATCH_ENTRIES]
                await self._commit(records.decode_records(batch, self._last[1]), batch[-1])
        except LogTrimmed:
            await self._load_snapshot(index)
            return 1
        except ValueError:
            raise self.history.damaged(index) from None
        return len(found)

    async def _load_snapshot(self, index: int) -> None:
        """Load the engine's snapshot, because the entries after `index` were trimmed.

        If that fails, ask the leader for a snapshot.
        """
        core = self._core
        if core.holder is not None:  # we think that we lead, but a newer leader has trimmed the log
            return await self._in_step(lambda: core.resign("lease-lost"))
        try:
            manifest = await self._loader.find(self._engine)
            if manifest.meta.index > core.last_index:
                await self._loader.load(self._engine, manifest)
        except EngineUnavailable as error:
            await self._in_step(lambda: core.fell_behind(index))
            raise self._engine.error(f"it no longer has entry {index}; {error.reason}") from None

    async def _commit(self, entries: Sequence[Entry], last_record: bytes) -> None:
        self._last = entries[-1].index, records.checksum_of(last_record)
        await self._in_step(lambda: self._extend(entries))

    def _extend(self, entries: Sequence[Entry]) -> None:
        if self._core.contradicts(entries):
            self._last = 0, 0  # makes the next read compare our log with the engine's
        else:
            self._core.extend(entries)

    # -- leading -----------------------------------------------------------------------------

    async def _campaign(self) -> None:
        """Ask for the lease once. If it is granted, lead until the leadership ends."""
        core = self._core
        name = self._holder_name
        await self.history.validate_candidate()
        epoch = 0
        if not self.connectivity.contacts.must_yield:
            epoch = await self._engine.claim(name, self._lease_s)
        if not epoch:
            self._health.succeeded()
            return
        if not await self._binding.renew():  # other servers have taken over the log meanwhile
            return
        self._last = 0, 0
        while await self._read():  # terminates, because earlier leaders can no longer append
            pass
        self._holder_name = new_holder_name(self._parts)
        if await self.history.may_lead(name, epoch):
            await self._in_step(lambda: core.lead(epoch))
        if (holder := core.holder) is not None:
            trimming = EngineCompaction(self._engine, self._parts, core, holder, epoch, self._until)
            async with task_group() as group:
                tasks = [
                    group.create_task(self._write(holder, epoch, trimming)),
                    group.create_task(self._renew(holder, name, epoch)),
                    group.create_task(trimming.run(self._health)),
                    group.create_task(self._binding.lead()),
                    group.create_task(self._store_terms(holder, epoch)),
                ]
                await self._until(lambda: core.holder is None)
                for task in tasks:
                    task.cancel()
        self._last = 0, 0
        await self._engine.release(name)  # safe: we no longer serve reads under this lease

    async def _store_terms(self, holder: LeaseHolder, epoch: int) -> None:
        await self._until(lambda: self._core.last_index >= holder.noop_index)
        await store_terms(self._engine, self._core.log, epoch, self._lease_s)

    async def _write(self, holder: LeaseHolder, epoch: int, trimming: EngineCompaction) -> None:
        await trimming.may_append.wait()
        while self._core.holder is holder and not self._core.is_sealed:
            await self._until(lambda: holder.uncommitted or holder.reads)
            try:
                await self._exchange(holder, epoch)
                self._health.succeeded()
            except EngineUnavailable as error:
                self._health.failed(error)
                await asyncio.sleep(self._lease_s / _ATTEMPTS)

    async def _exchange(self, holder: LeaseHolder, epoch: int) -> None:
        """Append the next batch to the engine's log. Without a batch, fetch new entries instead.

        Either call shows whether our log is up to date. If it is, confirm the waiting client reads.
        """
        if self.history.is_in_doubt:
            await self._compare_as_leader()
        batch = holder.next_batch()
        reads = len(holder.reads)
        is_at_end = await self._append(batch, epoch) if batch else not await self._read()
        if is_at_end and reads:
            await self._in_step(lambda: holder.confirm_reads(reads))

    async def _compare_as_leader(self) -> None:
        """Check that the engine still has our entries, and resign if not.

        A leader does not repair the log itself, because a repair must first ask the other servers.
        """
        try:
            with suppress(LogTrimmed):
                await self.history.compare(self._core.last_index)
        except EntriesLost:
            await self._in_step(lambda: self._core.resign("entries-lost"))
            raise

    async def _append(self, batch: Sequence[Entry], epoch: int) -> bool:
        first = self._log_generation.position_of(batch[0].index)
        raw = records.encode_records(batch, self._last[1])
        try:
            await self._engine.append(epoch, first, raw)
        except AppendRefused:
            if not await self._read():  # an earlier attempt may have succeeded
                await self._in_step(lambda: self._core.resign("lease-lost"))
            return False
        await self._commit(batch, raw[-1])
        return True

    async def _renew(self, holder: LeaseHolder, name: str, epoch: int) -> None:
        attempts = itertools.count(1)
        while self._core.holder is holder:
            try:
                if self.history.is_in_doubt or not next(attempts) % _RENEWALS_PER_COMPARISON:
                    await self._compare_as_leader()
                await self._in_step(holder.begin_renewal)
                found = await self._engine.claim(name, self._lease_s)
            except EngineUnavailable as error:
                self._health.failed(error)
                await asyncio.sleep(self._lease_s / _ATTEMPTS)
                continue
            if found != epoch:
                await self._in_step(lambda: self._core.resign("lease-lost"))
                return
            await self._in_step(holder.renewed)
            # A renewal shows that the engine works only if no append is pending: an engine that is
            # out of space still renews leases.
            if not holder.uncommitted:
                self._health.succeeded()
            await asyncio.sleep(self._lease_s / _RENEWALS)

    # -- waiting for the driver --------------------------------------------------------------

    async def _in_step(self, action: Callable[[], object]) -> None:
        """Run `action` in the Raft loop's next step, after the core's clock has been updated."""
        done = asyncio.Event()
        self._inbox.submit(action)
        self._inbox.submit(done.set)
        await done.wait()

    async def _until(self, condition: Callable[[], object]) -> None:
        if not condition():
            reached = asyncio.Event()
            self._alarms[condition] = reached.set
            try:
                await reached.wait()
            finally:
                self._alarms.pop(condition, None)
