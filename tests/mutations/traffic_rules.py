"""The guards of drains, weights, zones, leases and external checks."""

from mutations.discovery_rules import with_fault
from mutations.rule import Rule
from registry.agent.outbound.dialer import Dialer
from registry.features.external_checks.dispatcher import Dispatcher
from registry.features.external_checks.esm import completed
from registry.features.leases.leader import LeaseKeeper
from registry.features.leases.relay import LeaseRelay, RestoreLeases, _Entry
from registry.features.steering.leader import expire
from registry.features.steering.state import _make_room, _moved
from registry.state.catalog.credentials import may_be_esm
from registry.state.recent_queries import _readable
from registry.values.steering import is_drain_id
from registry.values.traffic import nearest

_KEEPER = "features/leases/test_lease_keeper.py"
_WHOLE_TTL = f"{_KEEPER}::test_a_leader_that_may_have_missed_renewals_gives_a_whole_ttl"
_RESTORE = (
    "features/leases/test_lease_api.py"
    "::test_after_a_restore_holders_register_again_and_removed_leases_stay_away"
)
_DISPATCHER = "features/external_checks/test_dispatcher.py"
_STEERING = "features/steering/test_steering_state.py"

TRAFFIC_RULES = {
    "drain-outlives": Rule(
        "a drained program gets traffic when it registers again",
        [(_moved, "yield new", "pass")],
        with_fault("redeployed"),
    ),
    "drain-pushed-out": Rule(
        "the drains that programs leave behind push out that of an operator",
        [(_make_room, "not it.drain.label", "0")],
        f"{_STEERING}::test_the_drains_of_programs_do_not_push_out_that_of_an_operator",
    ),
    "hidden-removal": Rule(
        "a stream names a hidden service when that ends",
        [(_readable, "_may_read_name(permissions, resource, each)", "True")],
        "state/test_recent.py::test_a_removal_resets_nothing_and_is_shown_by_its_spelling",
    ),
    "drain-clock": Rule(
        "a drain lasts longer because the leader's clock was wrong for a moment",
        [(expire, "min(left_ms / 1000, _WAIT_S_MAX)", "left_ms / 1000")],
        with_fault("wall_clock_jump", servers=1, seed=4),
    ),
    "drain-expiry": Rule(
        "a drain never expires",
        [(expire, "due.at_ms - now_ms()", "60_000")],
        "features/steering/test_steering_api.py"
        "::test_a_drain_outlives_its_program_until_it_expires",
    ),
    "drain-reserved": Rule(
        "the sync of a Consul agent lifts a drain",
        [(is_drain_id, "return ", "return False and ")],
        f"{_STEERING}::test_other_writes_lift_nothing_and_raise_no_index",
    ),
    "zone-spill": Rule(
        "the loss of a zone empties the answers in it",
        [(nearest, "if healthy and ", "if ")],
        "values/test_traffic.py::test_preferred",
    ),
    "lease-renewal": Rule(
        "a lease lapses although it is renewed",
        [(LeaseKeeper.renew, "if held and", "if False and")],
        f"{_KEEPER}::test_a_lease_is_renewed_without_the_log_and_then_lapses_returns_and_goes",
    ),
    "lease-takeover": Rule(
        "a new leader never ends the lease of a program that has died",
        [(LeaseKeeper._start_all, "self._follow(key)", "pass")],
        _WHOLE_TTL,
    ),
    "lease-stall": Rule(
        "a leader that stood still lets leases lapse",
        [(LeaseKeeper._has_heard_all, "self._timers.has_stalled", "False")],
        _WHOLE_TTL,
    ),
    "lease-race": Rule(
        "a renewal succeeds while the expiry of its lease is in the log",
        [(LeaseKeeper.renew, "command.key not in self._expiring", "True")],
        f"{_KEEPER}::test_a_renewal_follows_a_proposed_expiry_and_a_failed_expiry_is_retried",
    ),
    "lease-restore": Rule(
        "blank servers deny a leased instance until its next renewal",
        [(RestoreLeases.after_sync, "await agent.part(LeaseRelay).restore(agent)", "pass")],
        _RESTORE,
    ),
    "lease-confirmed": Rule(
        "after a restore, renewals keep the former address of an instance",
        [(LeaseRelay.hold, "receipt.is_confirmed", "True")],
        _RESTORE,
    ),
    "lease-removed": Rule(
        "after a restore, an agent revives a lease that was removed before the snapshot",
        [(_Entry.is_lost, "history.last_changes.get(self.data_id, 0)", "0")],
        _RESTORE,
    ),
    "probe-witness": Rule(
        "one prober that has lost its network denies a healthy instance",
        [(Dispatcher._verdict, "len(found) == WITNESSES", "True")],
        f"{_DISPATCHER}::test_the_verdict_of_two_probers",
    ),
    "probe-networks": Rule(
        "a probe reaches an address that the operator has not listed",
        [(Dialer.resolve, "self.networks.among(addresses)", "addresses")],
        "features/external_checks/test_probers.py::test_no_probe_leaves_the_listed_networks",
    ),
    "esm-write-back": Rule(
        "a write-back erases fields of a definition",
        [(completed, "definition=stored.definition, ", "")],
        "features/external_checks/test_probers.py"
        "::test_consul_esm_has_only_assigned_checks_that_it_understands",
    ),
    "esm-credentials": Rule(
        "a token that cannot be that of consul-esm reads credentials",
        [(may_be_esm, "may_register and ", "")],
        "features/external_checks/test_probers.py"
        "::test_only_a_token_for_consul_esm_reads_credentials",
    ),
    "probe-moves": Rule(
        "the checks of a lost prober stand still",
        [(Dispatcher.tick, "SILENT_TICKS", "1000")],
        with_fault("lost_prober"),
    ),
    "probe-returns": Rule(
        "a prober without a network decides alone while the other restarts",
        [(Dispatcher._join, "former := self.probers.get(call.node)", "former := None")],
        f"{_DISPATCHER}::test_a_lost_answer_does_not_end_that_wait",
    ),
    "probe-settles": Rule(
        "the first prober that finds a new leader decides alone",
        [(Dispatcher._verdict, "prober.settled_at > self._now", "False")],
        f"{_DISPATCHER}::test_the_first_prober_that_finds_a_new_leader_denies_nothing_at_once",
    ),
}
