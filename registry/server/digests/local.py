"""Computes the digests of this server's state at the log entry that marks a comparison."""

import asyncio
import time
from dataclasses import dataclass, field
from typing import Final

from registry.runtime.background import Throttle, in_background
from registry.runtime.supervisor import note_success
from registry.runtime.tasks import is_set_within
from registry.server.digests.calls import WAIT_S, DigestAnswer
from registry.state.digest import StateDigest
from registry.state.machine import StateMachine
from registry.storage.store import Snapshot
from registry.storage.throttled import ThrottledReader

#: After each step of hashing, pause this many times as long, to leave the CPU to requests. The
#: pause is capped, because a long step may have spent its time waiting for a thread, not computing.
_PAUSE_FACTOR: Final = 2
_PAUSE_MAX_S: Final = 1.0


@dataclass(slots=True)
class _Job:
    id: str
    index: int
    snapshot: Snapshot
    digest: StateDigest = field(default_factory=StateDigest)
    tables: dict[str, bytes] | None = None

    def advance(self, throttle: Throttle) -> dict[str, bytes] | None:
        return self.digest.advance(ThrottledReader(self.snapshot, throttle))


class LocalDigests:
    """Hashes this server's tables when it applies a *mark*, the log entry that starts a comparison.

    A new mark cancels the work for the previous mark.
    """

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._job: _Job | None = None
        self._has_new_job = asyncio.Event()
        self._finished = asyncio.Event()  # set and replaced whenever a job ends
        machine.marks.subscribe(self._begin)

    def _begin(self, mark_id: str) -> None:
        if self._job is not None and self._has_new_job.is_set():
            self._job.snapshot.close()  # `run` never started this job, so close it here
        self._job = _Job(mark_id, self._machine.applied_index, self._machine.snapshot())
        self._has_new_job.set()

    def index_of(self, mark_id: str) -> int:
        """The log index at which the comparison `mark_id` began; 0 unless it is the latest."""
        return self._job.index if self._job is not None and self._job.id == mark_id else 0

    async def run(self) -> None:
        """Hash the state for each new comparison, until cancelled."""
        while True:
            await self._has_new_job.wait()
            self._has_new_job.clear()
            job = self._job
            assert job is not None, "`_begin` has set it"
            try:
                await self._compute(job)
            except Exception:
                job.digest = StateDigest()
                self._has_new_job.set()  # the restarted task hashes the latest job from its start
                raise
            finally:
                if job is not self._job or not self._has_new_job.is_set():
                    job.snapshot.close()

    async def _compute(self, job: _Job) -> None:
        while job is self._job:
            began_s = time.monotonic()
            job.tables = await in_background(job.advance)
            if job.tables is not None:
                note_success()
                self._finished.set()
                self._finished = asyncio.Event()
                return
            await asyncio.sleep(min(_PAUSE_MAX_S, _PAUSE_FACTOR * (time.monotonic() - began_s)))

    async def answer(self, mark_id: str) -> DigestAnswer:
        """Return our digests for a comparison, or the progress if not done within `WAIT_S`."""
        if self._progress(mark_id).tables is None:
            await is_set_within(self._finished, WAIT_S)
        return self._progress(mark_id)

    def _progress(self, mark_id: str) -> DigestAnswer:
        if self._job is None or self._job.id != mark_id:
            return DigestAnswer()
        return DigestAnswer(self._job.digest.rows, self._job.tables)
