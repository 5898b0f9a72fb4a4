"""The rules that keep a large gossip pool cheap, and its replies current."""

from mutations.rule import Rule
from registry.membership.swim.exchange import Exchange
from registry.membership.swim.listing import Listing
from registry.server.cluster.liveness import Liveness
from registry.server.cluster.reconcile import batches
from registry.server.peers.members import Members

POOL_RULES = {
    "pool-merge": Rule(
        "a push/pull merges the nodes that are known already",
        [(Listing.to_merge, "node != ours(node.name)", "True")],
        "membership/test_large_pool.py::test_known_members_cost_no_calls",
    ),
    "pool-stale-reply": Rule(
        "a joiner gets a reply that is older than its request",
        [(Exchange._next_reply, "del self._next_replies[join]", "pass")],
        "membership/test_large_pool.py::test_only_requests_that_wait_together_share_a_reply",
    ),
    "pool-same-node": Rule(
        "the leader plans two changes of one node from the same state",
        [(batches, " and not keys & taken", "")],
        "server/cluster/test_reconcile.py::test_independent_clients_share_a_commit",
    ),
    "pool-reviews": Rule(
        "the leader reviews all absent nodes after each failure",
        [(Liveness.run, "sleep(REST_S)", "sleep(0)")],
        "server/cluster/test_liveness.py::test_the_failures_of_a_rack_share_their_reviews",
    ),
    "pool-former-server": Rule(
        "a server that returns as a client stays in the list of servers",
        [(Members.member_changed, " or member.name in self._server_names", "")],
        "server/peers/test_members.py::test_only_changes_of_servers_cause_a_search_of_the_pool",
    ),
}
