"""Rules of the replicated state, of reads, and of the leader's tasks."""

from mutations.rule import Rule, Seed
from registry.server.digests import results
from registry.server.expiry import SessionExpiry, SessionTimers
from registry.server.leader import Housekeeping
from registry.server.lock_delays import LockDelays
from registry.server.peers.forwarder import Forwarder
from registry.server.reads.read_runner import Reads, is_fresh_enough
from registry.state import kv, lock_commands, sessions
from registry.state.catalog.commands import set_check
from registry.state.catalog.lookup import instance_topics
from registry.state.catalog.queries import NodeServices
from registry.state.digest import StateDigest
from registry.state.machine import StateMachine
from registry.state.txn import Txn

_CALM = "--servers 1 --engine raft --faults transfer"
_LEADER = "server/test_leader.py::"
_WATCHERS = "state/test_watchers.py::test_readers_are_woken_when_their_answer_changes"

STATE_RULES = {
    "digest-index": Rule(
        "servers compute their digests at different indexes, and report a false difference",
        [
            (
                StateMachine._apply_batch,
                "self._write(tx, last)\n            self.marks",
                "self.marks",
            )
        ],
        "server/test_digests.py::test_a_mark_within_a_batch_shows_the_state_at_its_index",
    ),
    "digest-range": Rule(
        "a digest covers rows that belong to one server, and reports a false difference",
        [(StateDigest.__init__, "self._next_key = STATE", 'self._next_key = b""')],
        Seed(0, "--seconds 70 --servers 3 --engine raft --faults transfer"),
    ),
    "digest-values": Rule(
        "a changed value of the same length is not reported",
        [(StateDigest._add, "update(value)", "pass")],
        "server/test_digests.py::test_the_digest_is_that_of_other_versions_in_steps_of_any_size",
    ),
    "digest-minority": Rule(
        "servers with the same fault find each other equal, and their difference is forgotten",
        [(results.judge, "elif len(digests) >= needed:", "elif digests:")],
        "server/test_digests.py::test_the_verdicts",
    ),
    "node-gone": Rule(
        "the index of a node falls when it is deregistered",
        [(NodeServices.topics, "(node_topic(self.node), *by_id", "(*by_id")],
        _WATCHERS,
    ),
    "node-by-id": Rule(
        "the watchers of an id prefix wait for a node of that name",
        [(NodeServices.topics, "*by_id, *found", "*found")],
        _WATCHERS,
    ),
    "proxy-gone": Rule(
        "a connect read has only the index of the remaining proxies",
        [
            (
                instance_topics,
                "(connect_topic(name), *map(topic, sorted(set(proxies))))",
                "(*map(topic, sorted(set(proxies))),)",
            )
        ],
        _WATCHERS,
    ),
    "renewal": Rule(
        "a renewal is acknowledged, but does not prolong the session",
        [
            (SessionTimers.renew, "self.end", "session_id in self._deadlines or self.end"),
            (sessions.SessionRenew.apply, "_note_renewal(tx, session)", "pass"),
        ],
        Seed(2, f"--seconds 120 {_CALM}"),
    ),
    "one-holder": Rule(
        "a session takes a lock from its holder",
        [(lock_commands.lock_key, "holder != session_id", "False")],
        Seed(1, f"--seconds 30 {_CALM}"),
    ),
    "wait-first-long": Rule(
        "a blocking read misses the changes that come while its long query runs",
        [(Reads._sleep, "has_slept = True", "has_slept = True; data.event.clear()")],
        "server/test_long_reads.py::test_a_change_during_a_long_read_wakes_it",
    ),
    "tombstone": Rule(
        "deleting a key does not raise the index of a listing",
        [(kv._delete_entry, "_put_tombstone(tx, _TOMBSTONES, TOMBSTONE_DUE, key)", "pass")],
        "state/test_kv.py::TestIndexOfAListing::test_rises_when_an_entry_is_deleted",
    ),
    "txn-undo": Rule(
        "a failed transaction keeps its other changes",
        [(Txn.apply, "tx.undo()", "pass")],
        "state/test_txn.py::test_one_failure_undoes_all",
    ),
    "session-check": Rule(
        "a session survives its critical check",
        [(set_check, "if check.status == CRITICAL:", "if False:")],
        "state/test_sessions.py::test_events_that_end_a_session",
    ),
    "pending-release": Rule(
        "commands see the locks of an ended session while they are released in pieces",
        [(kv.entry_to_change, "if release is None:", "if True:")],
        "state/test_lock_releases.py::test_results_are_the_same_while_locks_are_being_released",
    ),
    "pending-renewal": Rule(
        "an expiry follows an uncommitted renewal into the log",
        [(SessionExpiry.observe, "isinstance(command, SessionRenew)", "False")],
        _LEADER + "test_a_session_is_not_due_while_its_renewal_waits_for_the_commit",
    ),
    "renewal-lease": Rule(
        "a deposed leader acknowledges a renewal",
        [(SessionExpiry.renew, "try_lease_read()", "is_leader")],
        Seed(0, "--seconds 1 --servers 3 --faults transfer deposed_renewal"),
    ),
    "pending-expiry": Rule(
        "a renewal does not wait for a proposed expiry",
        [(SessionExpiry.renew, "session.id in self._expiring", "False")],
        Seed(2, f"--seconds 1 {_CALM} last_moment_renewal"),
    ),
    "inherited-ttl": Rule(
        "a new leader gives a session less than its TTL",
        [(SessionExpiry.keep_timers, "+ HANDOVER_SECONDS", "/ 4")],
        Seed(0, "--seconds 1 --servers 3 --faults transfer deposed_renewal"),
    ),
    "refused-expiry": Rule(
        "a session has no timer after the state has refused its expiry",
        [(SessionExpiry._update_timers, "if result is False:", "if False:")],
        _LEADER + "test_a_session_keeps_a_timer_if_its_expiry_is_refused",
    ),
    "restored-timers": Rule(
        "restored sessions never expire",
        [(SessionExpiry.keep_timers, "(ALL,)", "()")],
        _LEADER + "test_restored_sessions_get_new_timers",
    ),
    "reaping": Rule(
        "the leader never removes tombstones",
        [(Housekeeping.purge, "due_ms <= now_ms()", "False")],
        _LEADER + "test_a_leader_removes_expired_tombstones",
    ),
    "forward-once": Rule(
        "a follower repeats a write whose answer was lost",
        [
            (
                Forwarder.to_leader,
                "not call.repeatable:\n                waited_s",
                "False:\n                waited_s",
            )
        ],
        "server/peers/test_forwarding.py::test_a_write_with_a_lost_answer_is_not_repeated",
    ),
    "lock-delay": Rule(
        "a lock is free as soon as its session ends",
        [(kv.release_keys, "delay_ms > 0", "False")],
        Seed(1, "--seconds 1"),
    ),
    "timed-delay": Rule(
        "a lock delay ends before its time",
        [(LockDelays._note_changes, "ms / 1000", "ms / 2000")],
        Seed(1, "--seconds 30"),
    ),
    "inherited-delay": Rule(
        "a new leader ends the running lock delays at once",
        [(LockDelays._start_all, "ms / 1000", "0")],
        Seed(0, "--seconds 60 --servers 3 --faults transfer wall_clock_jump"),
    ),
    "read-lease": Rule(
        "a leader without a lease answers reads, also from its response cache",
        [(Reads._is_current, "self._consensus.try_lease_read()", "self._consensus.is_leader")],
        "server/reads/test_admission.py::test_reads_and_the_cache_follow_the_same_rules",
    ),
    "first-contact": Rule(
        "a server that never heard a leader answers stale reads",
        [(is_fresh_enough, "NEVER_MS - 1", "NEVER_MS")],
        Seed(10, "--seconds 20 --faults crash_all"),
    ),
    "session-ttl": Rule(
        "a session ends before its TTL",
        [
            (SessionTimers.end_after, "+ seconds", "+ seconds / 4"),
            (sessions._was_renewed, "raw is not None", "False"),
        ],
        Seed(1, "--seconds 10"),
    ),
    "expiry-groups": Rule(
        "sessions that are due together end one by one",
        [(SessionTimers._take_due, ">= GROUP_MAX", ">= 1")],
        Seed(1, "--seconds 1 --servers 1 --engine raft"),
    ),
    "wait-first": Rule(
        "a blocking read yields after it has read, and registers only then",
        [
            (
                Reads._sleep,
                "has_slept = True",
                "has_slept = True; await asyncio.sleep(0.002); data.event.clear()",
            )
        ],
        Seed(3, "--seconds 10"),
    ),
    "deposed-reader": Rule(
        "a blocking read sleeps on at a leader that was cut off",
        [(Reads._begin_blocking, "(LEADERSHIP,)", "()")],
        Seed(1, "--seconds 1 --servers 3 --faults transfer cut_off_server"),
    ),
    "leader-time": Rule(
        "each server applies commands with its own wall clock",
        [(StateMachine._run_command, "command.now_ms", "int(__import__('time').time() * 1000)")],
        Seed(0, "--seconds 10"),
    ),
}
