"""The safety rules of the consensus core, and how to leave them out.

A safety test proves something only if it fails without its rule (consensus.md, section 15). The
core has no switches for that. `without("R-31")` takes the source text of the functions that enforce
the rule, changes it as `RULES` says, and lets all cores of this process run the changed text.
"""

from __future__ import annotations

import inspect
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from types import CodeType
from typing import Any, NamedTuple

from registry.raft.core import RaftCore
from registry.raft.follower import handle_append, handle_snapshot
from registry.raft.leader import Leader
from registry.raft.replica import Replica


class Rule(NamedTuple):
    """What goes wrong without the rule, and the edits that leave it out: a function, a snippet that
    occurs in its source exactly once, and the replacement."""

    damage: str
    edits: list[tuple[Any, str, str]]


RULES = {
    "S-2": Rule(
        "the vote is forgotten on becoming a follower within a term",
        [(RaftCore._become_follower, "if term > self.term:", "if True:")],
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
    ),
    "R-10": Rule(
        "a server that may have forgotten its promises takes part at once",
        [(RaftCore.__init__, "self._is_silent = silent", "self._is_silent = False")],
    ),
    "R-13": Rule(
        "all servers draw the same election timeout",
        [(RaftCore._reset_election_timer, "self._random.randrange(ticks)", "0")],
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
    ),
    "R-16": Rule(
        "real votes are granted although a leader is alive",
        [(RaftCore._on_vote_request, "self.config.check_quorum", "False")],
    ),
    "R-17": Rule(
        "a leader that hears no quorum stays leader",
        [(Leader._hears_quorum, "return heard >= majority(", "return 0 <= majority(")],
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
    ),
    "R-24": Rule(
        "a follower acknowledges its last index instead of the last one of the message",
        [(handle_append, "request.sender, verified)", "request.sender, log.last_index)")],
    ),
    "R-25": Rule(
        "a follower commits up to its own last index",
        [(handle_append, "request.commit_index, verified", "request.commit_index, log.last_index")],
    ),
    "R-26": Rule(
        "stale refusals move the leader's view of a follower",
        [(Leader.handle_append_reply, "retry_from=last + 1", "retry_from=reply.rejected_prev")],
    ),
    "R-27": Rule(
        "a full window is never freed by a heartbeat answer",
        [(Leader.handle_heartbeat_reply, "progress.heartbeat_answered()", "pass")],
    ),
    "R-29": Rule(
        "a leader with a stuck disk stays leader",
        [(Leader.tick, "if replica.disk_is_stuck and", "if False and")],
    ),
    "R-31": Rule(
        "entries of earlier terms are committed by counting copies",
        [(Leader.advance_commit, "if index < self.noop_index:", "if False:")],
    ),
    "R-34": Rule(
        "a leader answers reads before an entry of its own term is committed",
        [
            (Leader.lease_index, "if commit_index < self.noop_index:", "if False:"),
            (Leader._read_index, "if self.has_committed_in_term else None", ""),
        ],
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
    ),
    "R-37": Rule(
        "a restarted server votes at once; a clock jump leaves the lease in force",
        [
            (RaftCore.__init__, "config.stickiness_ticks if restarted else 0", "0"),
            (Leader.clock_jumped, "self.rounds.void_lease()", "pass"),
        ],
    ),
    "R-40": Rule(
        "a truncated configuration stays in force",
        [(Replica.truncate, "if self.configuration.index >= index:", "if False:")],
    ),
    "R-41": Rule(
        "a membership change does not wait for an entry of the leader's own term",
        [(Leader._check_change, "if not self.has_committed_in_term:", "if False:")],
    ),
    "R-43": Rule(
        "learners are promoted however far behind they are",
        [(Leader._check_change, "if isinstance(change, Promote):", "if False:")],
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
    ),
    "R-48": Rule(
        "the lease stays in force after leadership was offered to another server",
        [(Leader.transfer, "self._is_lease_suspended = True", "pass")],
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
    ),
}


@contextmanager
def without(*rules: str, table: dict[str, Rule] = RULES) -> Iterator[None]:
    """Leave out `rules` in all cores of this process until the block, or the decorated test, ends.

    Raises `LookupError` if an edit does not fit the source of the core any more.
    """
    sources: dict[Any, str] = {}
    for rule in rules:
        for function, snippet, replacement in table[rule].edits:
            source = sources.get(function) or textwrap.dedent(inspect.getsource(function))
            if (count := source.count(snippet)) != 1:
                raise LookupError(
                    f"cannot leave out {rule}: {function.__qualname__} must contain the text "
                    f"{snippet!r} once, not {count} times; adapt the rule's entry in RULES"
                )
            sources[function] = source.replace(snippet, replacement)
    changed = {function: _compile(function, source) for function, source in sources.items()}
    original = {function: function.__code__ for function in changed}
    _run(changed)
    try:
        yield
    finally:
        _run(original)


def _compile(function: Any, source: str) -> CodeType:
    module = compile(source, f"{function.__qualname__}, changed", "exec")
    codes = [each for each in module.co_consts if isinstance(each, CodeType)]
    return next(code for code in codes if code.co_name == function.__name__)


def _run(codes: dict[Any, CodeType]) -> None:
    for function, code in codes.items():
        function.__code__ = code
