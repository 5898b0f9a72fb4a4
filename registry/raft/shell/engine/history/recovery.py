"""Detects and repairs the loss of committed entries in the engine, as after a failover.

A server compares the end of its log with the engine's, and finds one of three cases:

    the engine has its last entries     it follows, and may lead if no other server is ahead
    the engine's log ends earlier       the server with the longest log appends the rest again
    the engine has other entries        it is *diverged*: it keeps its data, and answers nothing

See "An engine that loses entries" in `registry/raft/external_log/DESIGN.md`.
"""

import math
from collections.abc import Iterable, Sequence
from contextlib import suppress

from registry.errors import EngineUnavailable
from registry.hooks import AppendRefused, LogTrimmed
from registry.raft.external_log.core import ExternalLogCore
from registry.raft.membership import find_server, voter_ids
from registry.raft.messages import LogQuestion, LogReport, Probe, Sealed
from registry.raft.shell.engine.connection import LogConnection, new_holder_name
from registry.raft.shell.engine.history.comparison import MANUAL, Comparison, EntriesLost
from registry.raft.shell.engine.history.engine_generation import EngineGenerations
from registry.raft.shell.engine.history.inquiry import Inquiry
from registry.raft.shell.engine.history.refill import Refill
from registry.raft.shell.inbox import Inbox
from registry.raft.shell.parts import ShellParts
from registry.raft.shell.reports import EngineHealth

#: After a failover, a new leader waits this many lease periods for a silent voter.
_GRACE_LEASES = 3

#: If a voter stays silent, the new leader skips this many epochs. The voter may have seen epochs
#: that the engine has lost, and an epoch must never be used twice.
_SPARE_EPOCHS = 16

_DIVERGED = (
    "this server has entries that the log engine has lost, and the cluster has continued without "
    "them. Its data directory is unchanged: move it aside, and restart the server; " + MANUAL
)


class History:
    """Compares one server's log with the engine's and with those of the other servers."""

    def __init__(
        self,
        core: ExternalLogCore,
        parts: ShellParts,
        inbox: Inbox,
        health: EngineHealth,
        engine: LogConnection,
        lease_s: float,
    ) -> None:
        self._core = core
        self._parts = parts
        self._inbox = inbox
        self._health = health
        self._engine = engine
        self._lease_s = lease_s
        self._log_generation = core.config.log_generation
        self.generations = EngineGenerations(
            engine, parts.log, lambda: inbox.submit(core.request_sync)
        )
        self._comparison = Comparison(core, parts.log, inbox, engine, self.generations)
        self.inquiry = Inquiry(core, parts, engine, self.generations, lease_s / 2)
        self._doubts = 0
        self._compared_at = 0  # `_doubts + _health.failures` at the last comparison
        self._spare = 0, 0  # (a generation of the log, the highest term to skip in it)
        self._is_refusing = False
        self._generation = self.generations.highest
        self.stepped()

    # -- input from the loop -----------------------------------------------------------------

    def stepped(self) -> None:
        if self._generation != self.generations.highest:
            self._generation = self.generations.highest
            self._core.failed_over()
        if self._core.is_diverged != self._is_refusing:
            self._is_refusing = self._core.is_diverged
            if self._is_refusing:
                self._health.stop_serving("diverged", _DIVERGED)
            else:
                self._health.resume_serving("diverged")

    def receive(self, message: LogQuestion | LogReport | Probe | Sealed) -> None:
        is_other_log = not (
            isinstance(message, Sealed) or self._log_generation.has_term(message.term)
        )
        if is_other_log or not self._core.is_addressee(message):
            return
        generation = self.generations.highest
        is_member = find_server(self._core.configuration, message.sender) is not None
        if is_member and isinstance(message, LogReport | Probe):
            self.generations.learn(message.generation)
        self.inquiry.receive(message)
        is_alarm = isinstance(message, LogReport) and message.has_lost_entries and self._core.holder
        # A server sends a `LogQuestion` when it sees no leader, which may be due to a failover.
        is_asked = isinstance(message, LogQuestion)
        if is_alarm or is_asked or self.generations.highest > generation:
            self.doubt()

    def doubt(self) -> None:
        """Request a new comparison with the engine, and wake a follower that waits for entries."""
        self._doubts += 1
        self._core.is_overdue = True
        self._inbox.wake()

    # -- comparing with the engine -----------------------------------------------------------

    @property
    def is_in_doubt(self) -> bool:
        """Whether the engine may have lost entries since the last comparison."""
        return self._doubts + self._health.failures != self._compared_at

    async def compare(self, index: int) -> int:
        """Compare our log up to `index` with the engine's. Returns the checksum at `index`.

        Raises `EntriesLost` or `LogTrimmed` if the engine lacks the entry, and `EngineUnavailable`
        if the engine is a former primary or has different entries.
        """
        count = self._doubts + self._health.failures
        try:
            checksum = await self._comparison.compare(index)
            self.inquiry.has_lost_entries = False
        except LogTrimmed:
            self.inquiry.has_lost_entries = False
            await self.generations.validate()
            await self._comparison.compare_terms()  # detect divergence before a snapshot hides it
            raise
        except EngineUnavailable as error:
            self.inquiry.has_lost_entries = isinstance(error, EntriesLost)
            leader = self._core.leader_id
            if self.inquiry.has_lost_entries and leader and leader != self._core.id:
                self.inquiry.report(leader)
            raise
        self._compared_at = count
        return checksum

    def damaged(self, index: int) -> EngineUnavailable:
        return self._comparison.damaged(index)

    def outdated(self) -> EngineUnavailable:
        return self._engine.error(
            f"the log at {self._engine.host} lacks entries that the leader has committed; all "
            f"servers need settings for the same database; {MANUAL}"
        )

    # -- comparing with the other servers ----------------------------------------------------

    async def validate_candidate(self) -> None:
        """Raise `EngineUnavailable` if another server may have entries that the engine lost.

        Only that server can repair the log, so we wait for it even if it has stopped answering.
        """
        if self.inquiry.ahead or self._is_in_grace:
            absent = self._absent_voters(await self.inquiry.ask())
            self._validate_none_ahead()
            if absent and self._is_in_grace:
                raise self._engine.error(
                    f"{self._engine.host} has just been promoted, so this server waits a few "
                    f"seconds for {self._named(absent)}, which may have later entries"
                )

    @property
    def _is_in_grace(self) -> bool:
        return self.generations.since_failover_s < _GRACE_LEASES * self._lease_s

    async def may_lead(self, holder: str, epoch: int) -> bool:
        """Ask the other servers whether it is safe to lead. The caller holds the engine's lease,
        and has read the engine's whole log."""
        generation = self.generations.highest
        if (
            await self._engine.claim(holder, self._lease_s) != epoch
        ):  # renew the lease first: asking may take half a lease period
            return False
        reports = await self.inquiry.ask()
        if self.inquiry.ahead or self.generations.highest > generation:
            return False
        # The old leader may still serve reads, if the engine has lost its last lease renewal.
        if any(each.is_leader for each in reports):
            return False
        term = self._highest_term(reports)
        if self.generations.since_failover_s < math.inf and self._absent_voters(reports):
            if self._is_in_grace:
                return False
            if self._spare[0] < generation:
                self._spare = generation, term + _SPARE_EPOCHS
        term = max(term, self._spare[1])
        if self._log_generation.first_term + epoch > term:
            return True
        await self._engine.release(holder)
        await self._engine.release((await self._claim_after(term))[0])
        return False

    def _validate_none_ahead(self) -> None:
        if ahead := self.inquiry.ahead:
            report = max(ahead, key=lambda each: each.position)
            raise self._engine.error(
                f"the log at {self._engine.host} lacks entries up to {report.position.index}, and "
                f"waits until {self._named([report.sender])} has appended them again; {MANUAL}"
            )

    def _highest_term(self, reports: Iterable[LogReport]) -> int:
        terms = (each.term for each in reports if self._log_generation.has_term(each.term))
        return max(self._core.term, self._log_generation.first_term, *terms)

    def _absent_voters(self, reports: Iterable[LogReport]) -> list[str]:
        present = {self._core.id, *(each.sender for each in reports)}
        return [each for each in voter_ids(self._core.configuration) if each not in present]

    def _named(self, ids: Sequence[str]) -> str:
        servers = self._core.configuration.servers
        return ", ".join(f"the server at {each.address}" for each in servers if each.id in ids)

    async def _claim_after(self, term: int) -> tuple[str, int]:
        """Claim the lease repeatedly until its epoch gives a term above `term`.

        Returns the holder's name and the epoch, which is 0 if another server has the lease.
        """
        while True:
            holder = new_holder_name(self._parts)
            epoch = await self._engine.claim(holder, self._lease_s)
            if not epoch or self._log_generation.first_term + epoch > term:
                return holder, epoch
            await self._engine.release(holder)

    # -- appending again ---------------------------------------------------------------------

    async def repair(self, loss: EntriesLost) -> None:
        """Append the lost entries to the engine again, unless another server should do it.

        Raises `EngineUnavailable` with the reason if the log is not repaired.
        """
        core = self._core
        if core.leader_id or core.is_quarantined:
            raise loss
        reports = await self.inquiry.ask()
        self._validate_none_ahead()
        for each in reports:
            is_equal = each.has_lost_entries and each.position == core.log.position
            if each.is_leader or (is_equal and each.sender < core.id):
                raise loss
        # If the engine's log is empty or there was no failover, we may just be configured with the
        # wrong database. So all voters must first prove that they use the same database as we do.
        is_failover = self._comparison.end and self.generations.is_new
        if not is_failover and (
            absent := self._absent_voters(await self.inquiry.ask(with_challenge=True))
        ):
            raise self._engine.error(
                f"{loss.reason}. The servers repair it when all voters run and use this database, "
                f"but {self._named(absent)} does not; {MANUAL}"
            )
        holder, epoch = await self._claim_after(self._highest_term(reports))
        if not epoch:
            raise loss
        with suppress(AppendRefused, LogTrimmed):  # another server has been faster
            beyond = core.last_index - self._comparison.offset + 1
            end, checksum = await self._comparison.find_end(beyond)
            if not end:
                await self.generations.begin()
            await Refill(core, self._engine, holder, epoch, self._lease_s).run(end, checksum)
        await self._engine.release(holder)
