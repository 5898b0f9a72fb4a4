"""On Raft, a majority of the voters stands behind each election and commit (I-7, I-11, I-12).

The check counts messages, and `Durability` shows that each was durable when it left. It cannot
count disks: a follower may lose its disk while its acknowledgement is on the way.
"""

from collections import defaultdict
from collections.abc import Set

from registry.raft.membership import voter_ids
from registry.raft.messages import AnyMessage, AppendReply, VoteReply
from simulation.checks.base import Check
from simulation.checks.durability import has_synced
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.consensus import CoreState, is_on_raft


def _is_majority(ids: Set[str], state: CoreState) -> bool:
    voters = voter_ids(state.configuration)
    return 2 * sum(each in ids for each in voters) > len(voters)


class Quorums(Check):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        # The keys of both are the leader's id and its term.
        self._votes: defaultdict[tuple[str, int], set[str]] = defaultdict(set)
        self._matches: defaultdict[tuple[str, int], dict[str, int]] = defaultdict(dict)

    def sent(self, server: Agent, message: AnyMessage) -> None:
        if type(message) is AppendReply and message.success:
            matches = self._matches[message.receiver, message.term]
            matches[message.sender] = max(message.match_index, matches.get(message.sender, 0))
        elif type(message) is VoteReply and message.granted and not message.pre:
            self._votes[message.receiver, message.term].add(message.sender)

    def stepped(self, server: Agent, before: CoreState, after: CoreState) -> None:
        if not (after.is_leader and is_on_raft(server.driver)):
            return
        if not before.is_leader:
            own_id = server.driver.server_id
            if not _is_majority(votes := {own_id, *self._votes[own_id, after.term]}, after):
                self.cluster.fail("election", f"{server.name} has {after} by {sorted(votes)}")
            return
        if after.configuration.index != before.configuration.index and (
            before.configuration.index > after.commit_index or after.commit_term != after.term
        ):
            self.cluster.fail("one change", f"{server.name} goes from {before} to {after}")
        # A seal may be of an earlier term, and a server of the next log generation may report its
        # commit.
        if (
            before.commit_index
            < after.commit_index
            != after.configuration.log_generation.seal.index
        ):
            self._validate_commit(server, before, after)

    def _validate_commit(self, server: Agent, before: CoreState, after: CoreState) -> None:
        self.cluster.scheduler.counts["commits checked"] += 1
        own_id = server.driver.server_id
        index = after.commit_index
        ids = {each for each, match in self._matches[own_id, after.term].items() if match >= index}
        if has_synced(server, index):
            ids.add(own_id)
        if after.commit_term != after.term:
            self.cluster.fail("own term", f"{server.name} commits an older entry: {after}")
        # One step may commit an entry and change the voters, in either order.
        if not (_is_majority(ids, after) or _is_majority(ids, before)):
            self.cluster.fail("durable commit", f"{server.name} has {after} by {sorted(ids)}")
