"""The guards with which discovery keeps healthy instances and drops dead ones."""

from mutations.rule import Rule, Seed
from registry.agent.acl.resolver import TokenResolver
from registry.agent.acl.revalidation import Revalidation
from registry.agent.checks.alias import AliasRunner
from registry.agent.client_backend import ClientBackend
from registry.agent.gossip.cluster_file import ClusterFile
from registry.agent.gossip.pools import Pools
from registry.agent.local.anti_entropy import AntiEntropy
from registry.agent.local.check_states import _extend_ttl, _verify_now
from registry.agent.local.sync_reports import SyncReports
from registry.agent.views.local import LocalViews
from registry.agent.views.outage import OutageViews
from registry.agent.views.remote import RemoteView, RemoteViews
from registry.agent.views.restart_age import RestartAge
from registry.agent.views.view import View
from registry.agent.views.waiting import wait_at_any_age
from registry.features.dns.messages import encode_reply
from registry.features.queries.lookup import find_instances
from registry.membership.serf.snapshot import SnapshotLog
from registry.membership.shell.live_core import LiveCore
from registry.membership.swim.probe import Prober
from registry.rpc.connection import Connection
from registry.server.acl.authorizer import ResolvedToken
from registry.server.cluster.agent_syncs import AgentSyncs
from registry.server.cluster.former_indexes import FormerIndexes
from registry.server.cluster.liveness import Liveness
from registry.server.cluster.reconcile import Reconciler
from registry.server.cluster.warm_up import _wait_for_agents, warm_up
from registry.server.cold_catalog import ColdCatalog
from registry.server.reading.reads import Reads
from registry.server.views.messages import OwnHealth
from registry.server.views.subscriptions import Subscriptions, _Subscription
from registry.state.backup.restore import Restores
from registry.state.catalog.commands import set_node
from registry.state.catalog.fail_open import _last_good, mark_failing_open
from registry.state.catalog.history import update_histories

_REMOTE = "agent/views/test_remote_views.py"
_LOCAL = "agent/views/test_local_views.py"
_WITHOUT_TOKEN = "../cluster/test_lost_records.py::test_a_dead_service_leaves_without_its_token"
_FORMER = "server/cluster/test_former_indexes.py"
_WARM_UP = "server/cluster/test_warm_up.py"
_LIVENESS = "server/cluster/test_liveness.py"


def with_fault(name: str, servers: int = 3, seed: int = 0) -> Seed:
    size = f"--clients 8 --servers {servers}"
    return Seed(seed, f"--fleet discovery {size} --engine raft --faults {name}")


DISCOVERY_RULES = {
    "restart-grace": Rule(
        "the restart of an agent deletes its services",
        [(Liveness.member_changed, "restart_grace_s(member.tags)", "0")],
        with_fault("graceful_restarts", seed=1),
    ),
    "restart-grace-end": Rule(
        "an agent that never returns keeps its services",
        [(Liveness.member_changed, "now + grace_s", "now + 1000")],
        with_fault("failed_restart", seed=10),
    ),
    "restart-tag": Rule(
        "the news of a leave overtakes the request for a grace",
        [(Pools.announce_restart, "servers[:ANNOUNCE_SERVERS_MAX]", "()")],
        "agent/test_restart_tag.py::test_live_servers_get_the_tag_by_an_exchange_of_states",
    ),
    "restart-incarnation": Rule(
        "late news of its leave removes an agent that has restarted",
        [(LiveCore.begin, "former.incarnation", "0")],
        "membership/shell/test_restarts.py::test_an_agent_returns_above_the_incarnation_of_its_leave",
    ),
    "late-write-repair": Rule(
        "a write that was given up undoes a newer one for minutes",
        [(AntiEntropy._write, "self._rechecks = RECHECKS", "pass")],
        "agent/local/test_anti_entropy.py::test_a_write_that_arrives_late_is_undone_soon",
    ),
    "absent-ping": Rule(
        "a node fails although its agent answers the servers",
        [(Liveness.review, "each.member.name in answering", "False")],
        with_fault("blocked_gossip"),
    ),
    "copied-id": Rule(
        "a copy of a machine renames the original's node, which deletes its services",
        [(set_node, " or _id_conflict(tx, node, existing)", "")],
        "state/catalog/test_catalog.py::test_the_id_of_a_healthy_node_is_reserved",
    ),
    "healed-partition": Rule(
        "the first agent that returns from a partition misses all others",
        [(OwnHealth.has_failed_since, "before.is_passing", "False")],
        "agent/views/test_remote_views.py"
        "::test_only_an_agent_that_was_taken_for_dead_keeps_its_answers_for_a_while",
    ),
    "new-leader-wait": Rule(
        "a new leader judges agents that had no time to connect",
        [(Liveness._allow_reconnects, " + RECONNECT_S", "")],
        f"{_LIVENESS}::test_a_new_leader_lets_agents_connect",
    ),
    "orphan-grace": Rule(
        "on a log engine, a lost node stays a minute longer after a restart of the servers",
        [(Reconciler._handle_events, "self._no_client_since is not None", "False")],
        "server/cluster/test_reconcile.py"
        "::TestRunning::test_the_first_client_starts_the_grace_of_the_others",
    ),
    "sync-at-once": Rule(
        "after a restore, an agent waits for its next periodic sync",
        [(SyncReports.run, "await self.sync.next_full(at_once=concerns_all)", "pass")],
        with_fault("older_snapshot"),
    ),
    "warm-up-restore": Rule(
        "a restored catalog is served before the agents have synced",
        [(Restores._finish, "is_cold=True", "is_cold=False")],
        with_fault("older_snapshot"),
    ),
    "warm-up-blank": Rule(
        "a blank server answers the agents of its former cluster before they have synced",
        [(ColdCatalog.agent_called, "self._reveals_rebuild(cluster)", "False")],
        with_fault("emptied_servers", servers=1),
    ),
    "warm-up-forwarding": Rule(
        "a follower's read reaches a blank leader before the news of the former cluster",
        [(ColdCatalog.agent_called, "self._has_told_leader.clear()", "pass")],
        f"{_WARM_UP}::test_a_forwarded_read_does_not_overtake_the_news_of_a_rebuild",
    ),
    "warm-up-first-data": Rule(
        "a wiped server that has a leader, but few of its entries yet, denies all services",
        [(ColdCatalog.__post_init__, "is_blank or self.is_recovered", "self.is_recovered")],
        f"{_WARM_UP}::test_a_blank_server_waits_for_its_data_and_a_restarted_one_for_nobody",
    ),
    "lost-tokens": Rule(
        "an agent drops its last answers when blank servers do not know its token",
        [(Subscriptions.awaits_token, "not view.is_of_former_cluster", "True")],
        f"{_REMOTE}::test_a_view_of_a_former_cluster_stays_until_its_token_exists_again",
    ),
    "tokens-back": Rule(
        "an agent notices late that its lost token exists again",
        [(AgentSyncs._epoch, "self._lacks_token(name)", "False")],
        "server/cluster/test_agent_syncs.py"
        "::test_an_agent_with_an_unknown_token_syncs_when_tokens_change",
    ),
    "unknown-syncs": Rule(
        "blank servers whose gossip is blocked lack the services of an agent that calls them",
        [(SyncReports.run, "self.sync.trigger_full()", "pass")],
        "agent/local/test_sync_reports.py::test_an_agent_that_stays_unknown_syncs_once",
    ),
    "former-agent": Rule(
        "a rebuilt node seems to have failed",
        [(update_histories, "_forget_former_agent(tx, new)", "pass")],
        "features/timeline/test_timeline_state.py::test_a_rebuilt_node_has_not_failed",
    ),
    "warm-up-syncs": Rule(
        "a warm-up ends before the agents have synced",
        [(_wait_for_agents, "syncs.unsynced_agents()", "[]")],
        f"{_WARM_UP}::test_a_restore_holds_discovery_until_each_live_agent_has_synced",
    ),
    "warm-up-lull": Rule(
        "a warm-up ends while agents still arrive",
        [(_wait_for_agents, "lull_s = RECONNECT_S", "pass")],
        f"{_WARM_UP}::test_only_servers_that_have_just_started_wait_for_further_agents",
    ),
    "warm-up-reads": Rule(
        "reads do not wait for the end of a warm-up",
        [(Reads._answer, "self.may_lack_records(query)", "False")],
        with_fault("older_snapshot"),
    ),
    "warm-up-views": Rule(
        "views are updated during a warm-up",
        [(_Subscription._updates_of, "self._hub.is_held(view)", "False")],
        with_fault("older_snapshot"),
    ),
    "warm-up-server-views": Rule(
        "the DNS of a server stands still during a warm-up",
        [(LocalViews._load, "self._is_held(last, permissions)", "False")],
        f"{_LOCAL}::test_a_view_keeps_its_instances_while_the_catalog_warms_up",
    ),
    "warm-up-token": Rule(
        "views stop answering when blank servers create their token again",
        [(ResolvedToken.fingerprint, "encode(grant)", "encode(self.grant)")],
        f"{_REMOTE}::test_a_view_of_a_former_cluster_stays_until_its_token_exists_again",
    ),
    "lost-index": Rule(
        "a watch sleeps on the index of a state that is lost",
        [(Reads._block, "min(deadline, began + RESET_WAIT_S)", "deadline")],
        f"{_FORMER}::test_only_a_read_with_an_unknown_index_ends_early",
    ),
    "former-index": Rule(
        "blank servers repeat an index that an agent has handed out",
        [(FormerIndexes.note, "if not self._needs_rise(index):", "if True:")],
        f"{_FORMER}::test_indexes_continue_one_above_the_highest_report",
    ),
    "false-index": Rule(
        "an agent can raise indexes beyond 32 bits",
        [(FormerIndexes._needs_rise, " <= FORMER_INDEX_MAX", "")],
        f"{_FORMER}::test_false_reports_are_limited",
    ),
    "lost-cached-index": Rule(
        "a cached watch sleeps on the index of a lost state at an agent that has restarted",
        [(wait_at_any_age, "wait.waited_s() >= LAG_S", "False")],
        f"{_REMOTE}::test_a_server_judges_a_cached_watch_that_is_ahead_of_its_view",
    ),
    "lost-index-in-outage": Rule(
        "a cached watch that began in an outage sleeps on the index of a lost state",
        [(RemoteView.changed, "result.index < min_index", "False")],
        f"{_REMOTE}::test_the_end_of_an_outage_wakes_a_watch_that_is_ahead_of_its_view",
    ),
    "equal-index": Rule(
        "a watch sleeps if a blank server reaches exactly its index",
        [(warm_up, "await state.propose(RaiseIndexes())", "pass")],
        f"{_WARM_UP}::test_a_watch_wakes_although_a_blank_server_had_reached_its_index",
    ),
    "saved-join": Rule(
        "a server that stops just after a join does not wait for that member at its next start",
        [(SnapshotLog.alive, '", now_ms)', '", now_ms + 500)')],
        "membership/serf/test_snapshot.py::test_a_join_is_written_at_once",
    ),
    "former-servers": Rule(
        "an agent never follows servers that are emptied twice in a row",
        [(ClusterFile.member_changed, "cluster, True", "cluster, self.servers.clear()")],
        "agent/test_cluster_file.py::test_the_former_servers_stay_until_a_new_one_is_seen",
    ),
    "moved-member": Rule(
        "an agent that has missed the move of its server stays without one",
        [(Prober.challenge, "suspect.alive_elsewhere", "False")],
        "membership/swim/test_swim_core.py"
        "::test_any_node_probes_the_old_address_of_a_moved_one_at_once",
    ),
    "lost-position": Rule(
        "a view waits at a follower for the index of a former cluster",
        [(RemoteViews._subscribe, "self._has_new_cluster()", "False")],
        f"{_REMOTE}::test_a_new_cluster_need_not_reach_the_index_of_the_former",
    ),
    "late-write": Rule(
        "when a partition heals, an abandoned write makes a passing check critical",
        [(Connection.check, "self._discard_unsent()", "pass")],
        "rpc/test_calls.py::test_the_kernel_sends_no_late_bytes_to_a_silent_peer",
    ),
    "own-bad-news": Rule(
        "a dead instance stays once the token of its registration is deleted",
        [(AntiEntropy._report_failed, "each.status == CRITICAL", "False")],
        with_fault("deleted_token"),
    ),
    "leftovers": Rule(
        "a restore brings back a service for good if the agent token cannot read it",
        [
            (
                AntiEntropy._mark_leftovers,
                'self._local.removed_services.setdefault(service_id, "")',
                "pass",
            )
        ],
        _WITHOUT_TOKEN,
    ),
    "own-removal": Rule(
        "a removed instance stays once the token of its registration is deleted",
        [(AntiEntropy._write_removal, "token is None", "True")],
        _WITHOUT_TOKEN,
    ),
    "own-change": Rule(
        "an agent's DNS lacks a registration that the agent has just confirmed",
        [(View.may_lack_own_change, "if not own.recent:", "if True:")],
        "agent/views/test_own_changes.py::test_a_confirmed_change_is_in_the_next_answer",
    ),
    "stale-watch-moves": Rule(
        "a stale watch sleeps on a server that is cut off",
        [(ClientBackend.move_stale_waits, "server != self.servers.current", "False")],
        with_fault("lonely_server"),
    ),
    "stored-views": Rule(
        "an agent that restarts in an outage has lost its views",
        [(OutageViews._stored_result, "if known is None or", "if True or")],
        with_fault("restart_in_outage"),
    ),
    "introduction": Rule(
        "a blank server on a log engine stays outside gossip, and keeps the nodes that die",
        [(Pools.introduce, "self.lan.reconnect(random.choice(servers))", "pass")],
        "agent/test_restart_tag.py::test_an_agent_introduces_itself_to_a_server_unless_it_leaves",
    ),
    "few-introductions": Rule(
        "all agents of a large fleet send their members to a blank server",
        [(SyncReports.run, "self._is_introducer()", "True")],
        "agent/local/test_sync_reports.py"
        "::test_a_few_agents_introduce_themselves_to_a_leader_that_does_not_know_them",
    ),
    "adjusted-sync": Rule(
        "discovery waits for an agent that has synced, because its drains change",
        [(AgentSyncs.report, "not epoch.needs_sync_after(call.synced)", "epoch == call.synced")],
        "server/cluster/test_agent_syncs.py::test_a_sync_counts_although_a_drain_has_changed_since",
    ),
    "lost-revocation": Rule(
        "a token works again at a server that has lost its revocation in a power failure",
        [(RestartAge._may_lack_revocation, "PERMISSIONS_TOPIC in topics", "False")],
        "agent/views/test_restart_age.py::test_a_state_that_may_lack_a_revocation_does_not_answer",
    ),
    "stored-contact": Rule(
        "a server that restarts in an outage does not serve its state",
        [(RestartAge.load, "time.monotonic() - age_s", "None")],
        with_fault("restart_in_outage"),
    ),
    "query-views": Rule(
        "the name of a prepared query does not resolve in an outage",
        [(find_instances, 'is_cached=options.mode == "stale"', "is_cached=False")],
        with_fault("restart_in_outage"),
    ),
    "fail-open": Rule(
        "a service that asks to fail open has no instance",
        [(mark_failing_open, "if not asking:", "if True:")],
        with_fault("lost_database"),
    ),
    "fail-open-history": Rule(
        "a service stops failing open when the servers lose the history of its checks",
        [(_last_good, "_may_have_worked(row)", "False")],
        "state/catalog/test_fail_open.py::test_last_good_instances",
    ),
    "token-waits-once": Rule(
        "each request of a known token waits for absent servers",
        [(TokenResolver._is_renewed_soon, "is_unanswered and token in self._renewing", "False")],
        "agent/acl/test_resolver.py::test_a_known_token_waits_once_for_silent_servers",
    ),
    "slow-is-not-down": Rule(
        "a slow server brings the down policy `allow` into force",
        [(TokenResolver._while_slow, "kept.down_until", "math.inf")],
        "agent/acl/test_resolver.py::test_a_delay_alone_adds_no_permission",
    ),
    "stored-token-revoked": Rule(
        "an outage brings back a stored token that a server has denied",
        [(TokenResolver._keep, " or self._stored_grant(token)", "")],
        "agent/acl/test_resolver.py::test_a_stored_grant_holds_until_a_server_denies_it",
    ),
    "unused-token-revoked": Rule(
        "an agent keeps a grant that the servers call outdated",
        [(Revalidation._check, "latest.get(each) == held[each]", "False")],
        "agent/acl/test_revalidation.py::test_only_outdated_grants_are_dropped",
    ),
    "flush-in-outage": Rule(
        "each local change waits for absent servers",
        [(AntiEntropy.flush, "self.is_outage", "False")],
        "agent/local/test_anti_entropy.py::test_no_change_waits_in_a_known_outage",
    ),
    "restart-tag-frozen": Rule(
        "a frozen server does not learn of a restart",
        [(Pools.announce_restart, "alive or [", "alive and [")],
        "agent/test_restart_tag.py::test_without_a_live_server_a_failed_one_gets_the_tag",
    ),
    "alias-in-outage": Rule(
        "an outage of the servers fails an alias check",
        [(AliasRunner._fail, "not is_outage or", "True or")],
        "agent/local/test_anti_entropy.py::test_an_alias_keeps_its_status_in_an_outage",
    ),
    "ttl-extensions": Rule(
        "an agent that keeps restarting keeps a dead program",
        [(_extend_ttl, "progress.extensions += 1", "pass")],
        "agent/local/test_check_continuity.py::test_restarts_in_a_row_keep_no_dead_program",
    ),
    "check-after-crash": Rule(
        "a program that was killed with its agent passes until its next check",
        [(_verify_now, "min(progress.ran_at, overdue_at)", "progress.ran_at")],
        "agent/local/test_check_continuity.py::test_checks_run_at_once_after_a_crash",
    ),
    "truncation": Rule(
        "a DNS answer that was cut passes for a whole one",
        [(encode_reply, "_AA | _TC if is_flagged", "_AA if is_flagged")],
        "features/dns/test_messages.py::test_tc_is_set_if_instances_do_not_fit",
    ),
}
