"""Each rule, the edits that remove it, and what notices that. `make mutations` tries them."""

from mutations.disk_rules import DISK_RULES
from mutations.restore_rules import RESTORE_RULES
from mutations.rule import Rule, Seed
from mutations.state_rules import STATE_RULES
from registry.agent import identity
from registry.agent.gossip.joining import retry_pauses
from registry.agent.node import AgentNode
from registry.raft.core import RaftCore
from registry.raft.follower import handle_append, handle_snapshot
from registry.raft.leader import Leader
from registry.raft.logged.calls import EngineCalls
from registry.raft.logged.holder import ClaimHolder
from registry.raft.membership import next_configuration
from registry.raft.replica import Replica
from registry.raft.shell.group_commit import GroupCommit
from registry.raft.shell.leader_snapshots import LeaderSnapshots
from registry.raft.shell.startup import CoreStartup
from registry.server.autopilot import next_removal
from registry.server.expiry import SessionTimers
from registry.server.members import validate_level
from registry.server.reading.reads import Reads, is_fresh_enough
from registry.server.reconcile import Reconciler
from registry.server.rpc.addresses import AddressBook
from registry.server.rpc.confirmation import Confirmation
from registry.server.rpc.network import ServerNetwork
from registry.server.rpc.raft_transport import RpcTransport
from registry.state import sessions
from registry.state.backup.restore import Restores
from registry.state.machine import StateMachine
from registry.testing.memory_engine import LogInMemory

_APPEND_RULE = "(epoch, first) != (self.epoch, self.end + 1)"
_REGRESSION = "raft/test_regressions.py::"


RULES = {
    **STATE_RULES,
    **DISK_RULES,
    **RESTORE_RULES,
    "S-2": Rule(
        "the vote is forgotten on becoming a follower within a term",
        [(RaftCore._become_follower, "if term > self.term:", "if True:")],
        _REGRESSION + "test_04_a_vote_is_kept_on_becoming_follower_in_the_same_term[with]",
    ),
    "S-3": Rule(
        "promises (votes, acknowledgements) leave before they are durable",
        [
            (Replica.promise, "if is_durable:", "if True:"),
            (
                RaftCore._become_candidate,
                "self._request_votes(pre=False, transfer=transfer)",
                "self._request_votes(pre=False, transfer=transfer)\n"
                "    self._votes[self.id] = True\n"
                "    self._count_votes()",
            ),
        ],
        _REGRESSION + "test_03_a_vote_leaves_only_once_it_is_durable",
    ),
    "R-3": Rule(
        "the leader counts its own entries, and applies, before they are durable",
        [
            (Leader.advance_commit, "log.durable_index", "log.last_index"),
            (
                Leader.propose,
                "self._proposed_bytes += size",
                "self._proposed_bytes += size\n    self.advance_commit()",
            ),
            (
                RaftCore._apply_limit,
                "min(log.commit_index, log.durable_index)",
                "log.commit_index",
            ),
        ],
        _REGRESSION + "test_10_a_single_server_acknowledges_after_its_own_sync[with]",
    ),
    "R-10": Rule(
        "a server that may have forgotten its promises takes part at once",
        [(RaftCore.__init__, "self._is_silent = silent", "self._is_silent = False")],
        _REGRESSION + "test_30_a_server_with_a_lost_disk_elects_no_leader_without_its_entries",
    ),
    "R-13": Rule(
        "all servers draw the same election timeout",
        [(RaftCore._reset_election_timer, "self._random.randrange(ticks)", "0")],
        "raft/test_paper.py::test_34_election_timeouts_are_random_and_drawn_for_each_election",
    ),
    "R-14": Rule(
        "votes go to candidates whose log is behind",
        [
            (
                RaftCore._on_vote_request,
                "position < self._log.position or self._may_have_forgotten(position)",
                "False",
            )
        ],
        "raft/test_paper.py::test_361_a_vote_needs_a_log_at_least_as_up_to_date",
    ),
    "R-15": Rule(
        "pre-votes are granted although a leader is alive",
        [
            (
                RaftCore._on_vote_request,
                "self._hears_leader()",
                "not request.pre and self._hears_leader()",
            )
        ],
        _REGRESSION + "test_a_follower_that_hears_its_leader_grants_no_pre_vote",
    ),
    "R-16": Rule(
        "real votes are granted although a leader is alive",
        [(RaftCore._on_vote_request, "self.config.check_quorum", "False")],
        _REGRESSION + "test_15_a_restarted_server_waits_before_it_votes",
    ),
    "R-17": Rule(
        "a leader that hears no quorum stays leader",
        [(Leader._hears_quorum, "return heard >= majority(", "return 0 <= majority(")],
        _REGRESSION + "test_19_a_leader_without_replies_steps_down",
    ),
    "R-18": Rule(
        "messages of lower terms are ignored instead of answered",
        [
            (RaftCore._accept_leader, "self._answer_old_leader(message.sender)", "pass"),
            (
                RaftCore._on_vote_request,
                "if decision is VoteDecision.IGNORE:",
                "if decision is VoteDecision.IGNORE or request.term < self.term:",
            ),
        ],
        _REGRESSION + "test_17_a_server_whose_term_ran_ahead_is_not_locked_out[with]",
    ),
    "R-23": Rule(
        "an append whose entries are all present cuts the log behind them",
        [
            (
                handle_append,
                "replica.append(fresh)",
                "replica.append(fresh)\n"
                "    elif entries and verified < log.last_index:\n"
                "        replica.truncate(verified + 1)",
            )
        ],
        _REGRESSION + "test_06_a_late_append_does_not_shorten_the_log[with]",
    ),
    "R-24": Rule(
        "a follower acknowledges its last index instead of the last one of the message",
        [(handle_append, "request.sender, verified)", "request.sender, log.last_index)")],
        _REGRESSION + "test_07_an_answer_names_the_last_entry_of_its_message",
    ),
    "R-25": Rule(
        "a follower commits up to its own last index",
        [(handle_append, "request.commit_index, verified", "request.commit_index, log.last_index")],
        _REGRESSION + "test_05_commit_ends_at_the_last_verified_entry[with]",
    ),
    "R-26": Rule(
        "stale refusals move the leader's view of a follower",
        [(Leader.handle_append_reply, "retry_from=last + 1", "retry_from=reply.rejected_prev")],
        _REGRESSION + "test_34_backtracking_costs_a_round_per_term",
    ),
    "R-27": Rule(
        "a full window is never freed by a heartbeat answer",
        [(Leader.handle_heartbeat_reply, "progress.heartbeat_answered()", "pass")],
        _REGRESSION + "test_01_no_membership_change_before_a_commit_in_the_leaders_term",
    ),
    "R-29": Rule(
        "a leader with a stuck disk stays leader",
        [(Leader.tick, "if replica.disk_is_stuck and", "if False and")],
        _REGRESSION + "test_20_a_leader_with_a_stuck_disk_steps_down_and_hands_over",
    ),
    "R-31": Rule(
        "entries of earlier terms are committed by counting copies",
        [(Leader.advance_commit, "if index < self.noop_index:", "if False:")],
        _REGRESSION + "test_02_old_entries_are_not_committed_by_counting_copies",
    ),
    "R-34": Rule(
        "a leader answers reads before an entry of its own term is committed",
        [
            (Leader.lease_index, "if commit_index < self.noop_index:", "if False:"),
            (Leader._read_index, "if self.has_committed_in_term else None", ""),
        ],
        _REGRESSION + "test_12_a_new_leader_does_not_answer_before_an_entry_of_its_term",
    ),
    "R-35": Rule(
        "consistent reads are answered without a confirming round",
        [
            (
                Leader.read,
                "self.lease_index() if not consistent else None",
                "self.lease_index() if not consistent else None\n"
                "    if index is None:\n"
                "        index = self._read_index()",
            )
        ],
        _REGRESSION + "test_13_a_pause_voids_the_lease",
    ),
    "R-36": Rule(
        "a lease counts from the arrival of the answers and outlives T",
        [
            (
                Leader._confirm_rounds,
                "in rounds.confirm(reached)]",
                "in rounds.confirm(reached)]\n"
                "    rounds.lease_until = replica.now + replica.config.election_ticks",
            )
        ],
        _REGRESSION + "test_13_the_lease_counts_from_the_sending_of_the_round",
    ),
    "R-37": Rule(
        "a restarted server votes at once; a clock jump leaves the lease in force",
        [
            (RaftCore.__init__, "config.stickiness_ticks if restarted else 0", "0"),
            (Leader.clock_jumped, "self.rounds.void_lease()", "pass"),
        ],
        _REGRESSION + "test_15_a_restarted_server_waits_before_it_votes",
    ),
    "R-40": Rule(
        "a truncated configuration stays in force",
        [(Replica.truncate, "if self.configuration.index >= index:", "if False:")],
        _REGRESSION + "test_08_a_truncated_configuration_is_undone",
    ),
    "R-41": Rule(
        "a membership change does not wait for an entry of the leader's own term",
        [(Leader._check_change, "if not self.has_committed_in_term:", "if False:")],
        _REGRESSION + "test_01_no_membership_change_before_a_commit_in_the_leaders_term",
    ),
    "R-43": Rule(
        "learners are promoted however far behind they are",
        [(Leader._check_change, "if isinstance(change, Promote):", "if False:")],
        _REGRESSION + "test_23_an_empty_learner_is_not_promoted[with]",
    ),
    "R-44": Rule(
        "a removed leader stops leading as soon as it appends its removal",
        [
            (
                Leader.propose_configuration,
                "    self.advance_commit()",
                "    if not replica.is_voter:\n"
                '        self.resign_reason = "removed"\n'
                "    self.advance_commit()",
            )
        ],
        _REGRESSION + "test_22_a_removed_leader_does_not_count_itself_and_leaves_after_the_commit",
    ),
    "R-45": Rule(
        "learners count in quorums",
        [
            (
                Replica.set_configuration,
                "voter_ids(configuration)",
                "tuple(server.id for server in configuration.servers)",
            )
        ],
        _REGRESSION + "test_23_a_learner_counts_in_no_quorum[with]",
    ),
    "R-48": Rule(
        "the lease stays in force after leadership was offered to another server",
        [(Leader.transfer, "self._is_lease_suspended = True", "pass")],
        _REGRESSION + "test_14_the_lease_ends_with_a_transfer[with]",
    ),
    "R-52": Rule(
        "an old snapshot replaces newer state",
        [
            (handle_snapshot, "if meta.index <= log.commit_index:", "if False:"),
            (
                handle_snapshot,
                "if log.term(meta.index) == meta.term:",
                "if log.term(meta.index) == meta.term and meta.index > log.commit_index:",
            ),
        ],
        _REGRESSION + "test_24_an_old_snapshot_changes_nothing[with]",
    ),
    "fencing": Rule(
        "the engine takes appends of an old epoch",
        [(LogInMemory.append, _APPEND_RULE, "first != self.end + 1")],
        Seed(0, "--seconds 10 --servers 3 --engine etcd --faults expired_claim"),
    ),
    "lock-delay": Rule(
        "a lock is free as soon as its session ends",
        [(sessions.end_session, "delay_ms > 0", "False")],
        Seed(0, "--seconds 1"),
    ),
    "first-contact": Rule(
        "a server that never heard a leader answers stale reads",
        [(is_fresh_enough, "NEVER_MS - 1", "NEVER_MS")],
        Seed(5, "--seconds 20 --faults crash_all"),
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
        Seed(0, "--seconds 1 --servers 1 --engine raft"),
    ),
    "wait-first": Rule(
        "a blocking read yields after it has read, and registers only then",
        [
            (
                Reads.read,
                "has_slept = True",
                "has_slept = True; await asyncio.sleep(0.002); waiter.event.clear()",
            )
        ],
        Seed(0, "--seconds 10"),
    ),
    "position": Rule(
        "the engine takes an append twice",
        [(LogInMemory.append, _APPEND_RULE, "epoch != self.epoch")],
        Seed(2, "--seconds 20 --servers 3 --engine etcd"),
    ),
    "seal-snapshot": Rule(
        "a pre-candidate sends no snapshot to a voter that missed the seal",
        [
            (
                LeaderSnapshots.send_to,
                "in peers:",
                "in peers if self._core.role is RaftRole.LEADER else ():",
            )
        ],
        Seed(0, "--seconds 1 --faults missed_seal"),
    ),
    "single-removal": Rule(
        "one change removes two voters",
        [(next_configuration, "others if changed", "(others[1:] or others) if changed")],
        Seed(0, "--seconds 20 --faults removal"),
    ),
    "lease-end": Rule(
        "a leader answers reads after its claim has expired",
        [(ClaimHolder.lease_index, "self._replica.now >= self._lease_until", "False")],
        Seed(1, "--seconds 10 --servers 3 --engine etcd --faults expired_claim"),
    ),
    "read-confirmation": Rule(
        "a consistent read does not ask the engine",
        [(EngineCalls._exchange, "not await self._read()", "True")],
        Seed(1, "--seconds 10 --servers 3 --engine etcd --faults expired_claim"),
    ),
    "sync": Rule(
        "group commit does not reach the disk",
        [(GroupCommit._sync, "self._parts.store.sync()", "pass")],
        Seed(0, "--seconds 20 --faults crash_all --engine raft"),
    ),
    "leader-time": Rule(
        "each server applies commands with its own wall clock",
        [(StateMachine._apply_command, "command.now_ms", "int(__import__('time').time() * 1000)")],
        Seed(0, "--seconds 10"),
    ),
    "moved-servers": Rule(
        "Raft dials only the addresses in its configuration",
        [(AddressBook.addresses_of, "gossiped, ", "")],
        Seed(0, "--seconds 20 --servers 3 --engine raft --faults new_addresses"),
    ),
    "moved-voters": Rule(
        "the leader removes a voter that has moved, to add it again as a learner",
        [
            (
                Reconciler._change_raft,
                "if reason :=",
                "if isinstance(change, ChangeAddress) and change.id != self.facts.node_id:\n"
                "        change = Remove(id=change.id, based_on=change.based_on)\n"
                "    elif reason :=",
            )
        ],
        Seed(1, "--seconds 15 --servers 3 --faults swapped_addresses"),
    ),
    "greeting-address": Rule(
        "a greeting points the link to a peer at the address that it names",
        [
            (
                ServerNetwork.__init__,
                "admit = partial(hello_error, self.hello)",
                "def admit(hello):\n"
                "        self.addresses.connected(hello.server_id, hello.address)\n"
                "        self.transport.address_changed(hello.server_id)\n"
                "        return hello_error(self.hello, hello)",
            )
        ],
        Seed(0, "--seconds 15 --servers 3 --faults impostor"),
    ),
    "early-join": Rule(
        "a first join that comes too early waits for the whole retry_interval",
        [(retry_pauses, "waited_s + pause_s < interval_s", "False")],
        Seed(0, "--seconds 1 --servers 1 --faults late_start"),
    ),
    "min-quorum": Rule(
        "autopilot removes dead voters below min_quorum",
        [(next_removal, "outlook.settings.min_quorum", "0")],
        Seed(2, "--seconds 15 --servers 3 --faults wiped_disk"),
    ),
    "feature-level": Rule(
        "the leader proposes commands that an older server does not know",
        [(validate_level, "member.feature_level < level", "False")],
        Seed(0, "--seconds 1 --engine raft --faults old_start"),
    ),
    "forged-leave": Rule(
        "gossip alone removes a server that still answers",
        [(Confirmation.change_error, '"it still answers"', "None")],
        Seed(0, "--seconds 1 --servers 3 --faults forged_gossip"),
    ),
    "restore-index": Rule(
        "a restore does not raise the indexes",
        [(Restores.switch, "offset=floor - log_index, floor=floor", "offset=0, floor=0")],
        Seed(0, "--seconds 1 --faults restore"),
    ),
    "stranger": Rule(
        "a server takes Raft messages from any caller that names a peer",
        [(RpcTransport.receive_notice, "not caller.is_identified", "False")],
        Seed(0, "--seconds 20 --servers 3 --engine raft --faults impostor"),
    ),
    "wiped-id": Rule(
        "a server with a wiped store votes under its old id",
        [(identity.server_id, "str(uuid.uuid4())", "node_id(data_dir)")],
        Seed(0, "--seconds 30 --servers 3 --engine raft --faults wiped_disk"),
    ),
    "copied-disk": Rule(
        "a server that returns from a backup votes at once",
        [(CoreStartup._may_have_forgotten, "bool(others)", "False")],
        Seed(0, "--seconds 30 --servers 3 --engine raft --faults older_disk"),
    ),
    "zombie": Rule(
        "an agent goes on after its consensus has ended",
        [
            (AgentNode._fail, "self.failure is None", "False"),
            (AgentNode._run_role, "raise", "return"),
        ],
        Seed(0, "--seconds 20 --servers 3 --faults failing_disk"),
    ),
}
