"""Rules of the subscription that keeps the views of a client agent current."""

from mutations.rule import Rule, Seed
from registry.agent.views.remote import RemoteViews
from registry.server.views.results import SharedResults
from registry.server.views.subscriptions import Subscriptions, _Subscription

_RAFT = "--servers 3 --engine raft --faults"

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
        [(_Subscription._result_for_token, " or resolved is not view.resolved", "")],
        Seed(0, f"--seconds 30 {_RAFT} guarded_start transfer"),
    ),
}
