"""Rules that keep the service going under overload."""

from mutations.rule import Rule, Seed
from registry.agent.client_backend import ClientBackend
from registry.agent.views.outage import OutageViews
from registry.agent.views.subscription import Subscription
from registry.http.connections.admission import Admission
from registry.http.plugin_routes import PluginAgent
from registry.membership.shell.streams import Streams
from registry.runtime.fair_queue import FairQueue
from registry.runtime.pacing.admission import Lane
from registry.runtime.shares import Slots, error_for_caller

_FLOOD = Seed(0, "--seconds 1 --servers 3 --engine raft --faults transfer guarded_start flood")
_QUEUE, _HTTP = "runtime/test_fair_queue.py::", "http/test_overload.py::"
_BUSY_CLIENT = (
    "agent/test_client_backend.py::test_a_client_changes_to_the_leader_if_most_requests_need_it"
)
_STREAMS = (
    "membership/shell/test_long_streams.py::"
    "test_push_pulls_beyond_the_capacity_do_not_stop_the_replies"
)

OVERLOAD_RULES = {
    "overload-refusal": Rule(
        "each request starts when its client is about to give up",
        [(FairQueue._end_round, "begins or self.is_overloaded", "False")],
        _FLOOD,
    ),
    "overload-window": Rule(
        "a new connection waits behind all requests",
        [(Lane._resize, "self._window = fitting", "pass")],
        _FLOOD,
    ),
    "overload-turns": Rule(
        "a quiet caller waits behind a loud one",
        [(FairQueue.start_next, "branch.move_to_end(first)", "pass")],
        f"{_QUEUE}test_only_the_excess_of_the_loud_caller_is_refused",
    ),
    "overload-growth": Rule(
        "requests are refused after a pause",
        [(FairQueue._end_round, "self._excess <= self._record", "False")],
        f"{_QUEUE}test_a_long_wait_is_no_overload",
    ),
    "overload-back-off": Rule(
        "an agent sends all that the leader will refuse",
        [(Lane.leave, "was_refused and self._may_refuse", "False")],
        f"{_HTTP}test_a_flow_backs_off_after_a_refusal",
    ),
    "overload-burst": Rule(
        "a fleet that connects at once is refused",
        [(Lane.yield_to_input, "self._queue.note_backlog()", "pass")],
        f"{_QUEUE}test_a_burst_may_take_long_to_read",
    ),
    "overload-slot": Rule(
        "the log fills with the writes of clients that have left",
        [(Slots.run, "isinstance(pending, Irrevocable)", "False")],
        "runtime/test_shares.py::test_a_write_in_the_log_keeps_its_slot_when_its_caller_leaves",
    ),
    "overload-late-start": Rule(
        "each write starts just before its client leaves, and none is ever refused",
        [(Slots.run, "turn is not None", "False")],
        "runtime/test_shares.py::test_the_newest_call_follows_one_that_started_too_late",
    ),
    "overload-half-close": Rule(
        "a client that half-closes while it waits gets no answer",
        [(Admission.give_up, "ticket.refuse()", "pass")],
        f"{_HTTP}test_the_write_of_a_client_that_gives_up_is_dropped",
    ),
    "overload-gossip-slot": Rule(
        "each push/pull is decoded just before its timeout",
        [(Streams._decode_in_turn, "return Irrevocable(", "return (")],
        _STREAMS,
    ),
    "overload-gossip-memory": Rule(
        "each new push/pull displaces the one that is being decoded",
        [(Streams._decode_in_turn, "memory.release()", "pass")],
        _STREAMS,
    ),
    "overload-subscription": Rule(
        "one refusal ends the updates of all views",
        [(Subscription._call, "suppress(WaitedTooLong)", "suppress()")],
        "agent/views/test_remote_views.py::"
        "test_a_subscription_outlasts_the_refusals_of_an_overloaded_server",
    ),
    "busy-client-leader": Rule(
        "a follower forwards all requests of a busy client agent",
        [(ClientBackend._use_leader_if_busy, "self.servers.prefer(leader)", "pass")],
        _BUSY_CLIENT,
    ),
    "busy-client-stale": Rule(
        "agents with many stale reads all move to the leader",
        [(ClientBackend.read, 'options.mode == "stale" or ', "")],
        _BUSY_CLIENT,
    ),
    "overload-stored-view": Rule(
        "a known name fails after a restart of its agent",
        [(OutageViews._stored_result, "if known is None or", "if True or")],
        "agent/views/test_stored.py::test_a_stored_view_answers_if_an_overloaded_server_refuses",
    ),
    "overload-plugin-write": Rule(
        "a client repeats a request to a plugin that has written",
        [(PluginAgent.note_write, "True", "False")],
        "agent/api/test_plugin_api.py::test_a_route_that_has_written_gets_no_429",
    ),
    "overload-no-effect": Rule(
        "a client repeats a request of which a part was run",
        [(error_for_caller, "has_written.get()", "False")],
        f"{_HTTP}test_429_is_only_for_a_request_without_effect",
    ),
}
