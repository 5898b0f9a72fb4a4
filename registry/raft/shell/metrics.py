"""The metrics of Raft. They have Consul's names, so that existing alerts keep working."""

import math
import time
from collections import deque
from collections.abc import Callable, Mapping
from typing import Final

from registry.raft.ready import RaftRole
from registry.raft.shell.reports import FollowerView
from registry.values.telemetry.recorder import Recorder

#: The shortest interval between two samples of the follower and CPU load metrics.
SAMPLE_S: Final = 0.5

_CANDIDATES = (RaftRole.PRE_CANDIDATE, RaftRole.CANDIDATE)


def elapsed_ms(began_s: float) -> float:
    """Return the milliseconds since `began_s`, a value of `time.perf_counter`."""
    return (time.perf_counter() - began_s) * 1000


class EntryTimes:
    """When the entries of the log were written here, exact to `SAMPLE_S`.

    Entries have no timestamp, so entries from before a restart count as written at startup.
    """

    def __init__(self, started_s: float, first_index: Callable[[], int]) -> None:
        self._first_index = first_index
        self._marks = deque([(0, started_s)])  # (first index, time) for each run of entries

    def written(self, index: int, now_s: float) -> None:
        while self._marks[-1][0] >= index and len(self._marks) > 1:
            self._marks.pop()  # a new leader has replaced these entries
        if now_s - self._marks[-1][1] >= SAMPLE_S:
            self._marks.append((index, now_s))
            self._forget_cut_entries()

    def time_of_oldest(self) -> float:
        self._forget_cut_entries()
        return self._marks[0][1]

    def _forget_cut_entries(self) -> None:
        while len(self._marks) > 1 and self._marks[1][0] <= self._first_index():
            self._marks.popleft()


class RaftMetrics:
    def __init__(self, recorder: Recorder, first_index: Callable[[], int]) -> None:
        self._recorder = recorder
        self.count_command = recorder.counter("raft.apply").add
        self.count_barrier = recorder.counter("raft.barrier").add
        self.time_commit = recorder.timer("raft.commitTime").add
        self.time_consistent_read = recorder.timer("rpc.consistentRead").add
        self._time_apply = recorder.timer("raft.fsm.apply").add
        self._time_own_sync = recorder.timer("raft.leader.dispatchLog").add
        self._time_sync = recorder.timer("raft.rpc.appendEntries.storeLogs").add
        self._role = RaftRole.FOLLOWER
        self._sampled_at_s = time.perf_counter()
        self._cpu_s = time.thread_time()
        self.entry_times = EntryTimes(self._sampled_at_s, first_index)
        self._last_batch = 0
        recorder.gauge("raft.fsm.lastRestoreDuration", 0)

    def role_changed(self, role: RaftRole, reason: str) -> None:
        """Count a change of role. A pre-vote and the vote after it count as one election."""
        before, self._role = self._role, role
        is_running = role in _CANDIDATES and before is not RaftRole.PRE_CANDIDATE
        if is_running or (role is RaftRole.LEADER and before is RaftRole.FOLLOWER):
            self._recorder.count("raft.state.candidate")
        if role is not before and role not in _CANDIDATES:
            self._recorder.count(f"raft.state.{role.value}")
        if reason == "timeout" and before is RaftRole.FOLLOWER and role in _CANDIDATES:
            self._recorder.count("raft.transition.heartbeat_timeout")
        elif reason == "no-quorum":
            self._recorder.count("raft.transition.leader_lease_timeout")

    def applied(self, entries: int, took_ms: float) -> None:
        self._last_batch = entries
        self._time_apply(took_ms)

    def time_sync(self, took_ms: float) -> None:
        (self._time_own_sync if self._role is RaftRole.LEADER else self._time_sync)(took_ms)

    def set_gauges(self) -> None:
        age_ms = elapsed_ms(self.entry_times.time_of_oldest())
        leads = self._role is RaftRole.LEADER
        gauge = self._recorder.gauge
        gauge("raft.leader.oldestLogAge", age_ms if leads else math.nan)
        gauge("raft.commitNumLogs", self._last_batch if leads else math.nan)

    def stepped(self, followers: Callable[[], Mapping[str, FollowerView]]) -> None:
        """Take the periodic samples if they are due. Called after each step of the loop."""
        now_s = time.perf_counter()
        if now_s - self._sampled_at_s < SAMPLE_S:
            return
        cpu_s = time.thread_time()
        sample = self._recorder.sample
        busy = min(1.0, max(0.0, cpu_s - self._cpu_s) / (now_s - self._sampled_at_s))
        self._sampled_at_s = now_s
        self._cpu_s = cpu_s
        # Both metrics are equal, because the event loop runs consensus and applies the commands.
        sample("raft.thread.main.saturation", busy)
        sample("raft.thread.fsm.saturation", busy)
        for follower in followers().values():
            if follower.is_voter:
                sample("raft.leader.lastContact", follower.silence_ms)
