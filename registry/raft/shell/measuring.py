"""The metrics of one server's consensus, under the names that alerts for Consul use."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import Final

from registry.raft.ready import RaftRole
from registry.raft.shell.reports import FollowerView
from registry.values.recorder import Recorder

#: Shortest time between two samples of the followers and of the load.
SAMPLE_S: Final = 0.5

_CANDIDATES = (RaftRole.PRE_CANDIDATE, RaftRole.CANDIDATE)


def elapsed_ms(began_s: float) -> float:
    """Return the time since a `time.perf_counter`."""
    return (time.perf_counter() - began_s) * 1000


class RaftMetrics:
    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder
        self.count_command = recorder.counter("raft.apply").add
        self.count_barrier = recorder.counter("raft.barrier").add
        self.time_commit = recorder.timer("raft.commitTime").add
        self.time_apply = recorder.timer("raft.fsm.apply").add
        self._time_own_sync = recorder.timer("raft.leader.dispatchLog").add
        self._time_sync = recorder.timer("raft.rpc.appendEntries.storeLogs").add
        self._role = RaftRole.FOLLOWER
        self._sampled_at_s, self._cpu_s = time.perf_counter(), time.thread_time()

    def role_changed(self, role: RaftRole) -> None:
        """Count an election once, whether or not its pre-vote and its vote are both reported."""
        before, self._role = self._role, role
        is_running = role in _CANDIDATES and before is not RaftRole.PRE_CANDIDATE
        if is_running or (role is RaftRole.LEADER and before is RaftRole.FOLLOWER):
            self._recorder.count("raft.state.candidate")
        if role is not before and role not in _CANDIDATES:
            self._recorder.count(f"raft.state.{role.value}")

    def time_sync(self, took_ms: float) -> None:
        (self._time_own_sync if self._role is RaftRole.LEADER else self._time_sync)(took_ms)

    def stepped(self, followers: Callable[[], Mapping[str, FollowerView]]) -> None:
        """Take the periodic samples if they are due. Heartbeats cause enough steps for that."""
        now_s = time.perf_counter()
        if now_s - self._sampled_at_s < SAMPLE_S:
            return
        cpu_s, sample = time.thread_time(), self._recorder.sample
        busy = min(1.0, max(0.0, cpu_s - self._cpu_s) / (now_s - self._sampled_at_s))
        self._sampled_at_s, self._cpu_s = now_s, cpu_s
        # One thread, the event loop, runs consensus and applies the commands.
        sample("raft.thread.main.saturation", busy)
        sample("raft.thread.fsm.saturation", busy)
        for follower in followers().values():
            if follower.is_voter:
                sample("raft.leader.lastContact", follower.silence_ms)
