"""Rules of the subscription that keeps the views of a client agent current, and of kept results."""

from mutations.rule import Rule, Seed
from registry.agent.reading import _prefers_leader
from registry.agent.result_cache import ResultCache
from registry.agent.views.remote import RemoteViews
from registry.agent.views.renderings import Renderings
from registry.agent.views.table import _Segment
from registry.http.cache.responses import ResponseCache
from registry.http.cache.validity import FromState
from registry.server.reading.folder_listings import FolderListings
from registry.server.views.results import SharedResults
from registry.server.views.subscriptions import Subscriptions, _Subscription

_RAFT = "--servers 3 --engine raft --faults"
_KEPT = "http/test_kept_answers.py::test_kept_answers_equal_plain_ones[1]"

VIEW_RULES = {
    "view-position": Rule(
        "a view goes back to the older state of a server that lags",
        [(Subscriptions.is_behind, "self.machine.index >= view.position", "True")],
        Seed(0, f"--seconds 1 {_RAFT} transfer lagging_server"),
    ),
    "view-touched": Rule(
        "a change during the read of a view, or in the pause after it, is lost",
        [(SharedResults._refresh, "result.touches_read != result.touches", "False")],
        Seed(0, f"--seconds 3 {_RAFT} transfer"),
    ),
    "view-resume": Rule(
        "an agent does not follow its views at the next server",
        [(RemoteViews._subscribe, "subscription.follow(view.as_follow())", "pass")],
        Seed(1, f"--seconds 10 {_RAFT} crash"),
    ),
    "view-permissions": Rule(
        "a view keeps the permissions that its token had at first",
        [
            (
                _Subscription._result_for_token,
                " or resolved is not view.resolved or own is not view.own",
                "",
            )
        ],
        Seed(0, f"--seconds 30 {_RAFT} guarded_start transfer"),
    ),
    "view-reserve": Rule(
        "other tokens push out the views that DNS needs in an outage",
        [(_Segment.unprotected, "self.reserved.cost > self.cost_max // 2", "True")],
        "features/dns/test_reply_cache.py::test_many_tokens_do_not_displace_the_views_of_dns",
    ),
    "shared-encoding": Rule(
        "a watcher gets the rows of another token",
        [(ResponseCache.respond_from_view, "view.digest or id(result.value)", "None")],
        "http/test_views.py::test_tokens_share_an_encoding_only_if_they_see_the_same_rows",
    ),
    "kept-rendering": Rule(
        "a DNS reply or a response is sent although its result has changed",
        [(Renderings.find, "entry.source is None or entry.source.use()", "True")],
        _KEPT,
    ),
    "folder-index": Rule(
        "the index of a listing of folders lacks a change that the server has forgotten",
        [(FolderListings._highest_index, "highest >= recent.keys_since", "True")],
        "server/reading/test_folder_listings.py::test_answers_equal_those_of_the_store[2]",
    ),
    "kept-fetched": Rule(
        "a token gets the result of a prepared query after it has lost a permission",
        [(ResultCache._find, "entry.permissions is permissions", "True")],
        "agent/test_result_cache.py::test_other_permissions_never_get_the_result",
    ),
    "kept-quorum": Rule(
        "a consistent read gets a cached response without a quorum round",
        [(FromState.use, "if has_quorum else", "if True else")],
        "http/test_response_cache.py::test_a_leader_without_a_quorum_repeats_nothing",
    ),
    "kept-own-write": Rule(
        "a default read of a configuration lacks the client's own write",
        [(_prefers_leader, "not may_lag", "not may_lag and not view.age_s")],
        "http/test_kept_answers.py::test_a_default_read_of_a_configuration_has_the_last_write",
    ),
}
