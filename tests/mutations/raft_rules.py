"""The rules of the Raft core, by their numbers in consensus.md."""

from mutations.rule import Rule
from registry.raft.core import RaftCore
from registry.raft.follower import handle_append, handle_snapshot
from registry.raft.leader import Leader
from registry.raft.log import RaftLog
from registry.raft.replica import Replica

_REGRESSION = "raft/test_regressions.py::"

RAFT_RULES = {
    "S-2": Rule(
        "the vote is forgotten on becoming a follower within a term",
        [
            (RaftCore._become_follower, "if term > self.term:", "if True:"),
            (Replica.set_hard_state, 'self.hard_state.voted_for in ("", voted_for)', "True"),
        ],
        _REGRESSION + "test_04_a_vote_is_kept_on_becoming_follower_in_the_same_term[with]",
    ),
    "S-3": Rule(
        "votes and acknowledgements leave before they are durable",
        [
            (Replica.send_when_durable, "if is_durable:", "if True:"),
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
        "a server that may have forgotten its votes and entries takes part at once",
        [(RaftCore.__init__, "self._is_quarantined = quarantined", "self._is_quarantined = False")],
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
        "a restarted server votes at once; a clock jump leaves the lease in effect",
        [
            (RaftCore.__init__, "config.stickiness_ticks if restarted else 0", "0"),
            (Leader.clock_jumped, "self.rounds.void_lease()", "pass"),
        ],
        _REGRESSION + "test_15_a_restarted_server_waits_before_it_votes",
    ),
    "R-40": Rule(
        "a truncated configuration stays in effect",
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
        "the lease stays in effect after leadership was offered to another server",
        [(Leader.transfer, "self._is_lease_suspended = True", "pass")],
        _REGRESSION + "test_14_the_lease_ends_with_a_transfer[with]",
    ),
    "R-52": Rule(
        "an old snapshot replaces newer state",
        [
            (RaftLog.restore, "meta.index > self.commit_index", "True"),
            (handle_snapshot, "if meta.index <= log.commit_index:", "if False:"),
            (
                handle_snapshot,
                "if log.term(meta.index) == meta.term:",
                "if log.term(meta.index) == meta.term and meta.index > log.commit_index:",
            ),
        ],
        _REGRESSION + "test_24_an_old_snapshot_changes_nothing[with]",
    ),
}
