"""The rules of the manual, each from both sides, with real state and the default terms."""

import cProfile
import time
from collections.abc import Iterable
from typing import Any

import pytest
from msgspec.structs import replace

from registry.api_objects.rollouts import State
from registry.appconfig.files.rollout_strategy import DEFAULT_STRATEGY, RolloutStrategy
from registry.features.appconfig.rollout.check_confirmations import ConfirmChecks
from registry.features.appconfig.rollout.commands import (
    ApproveRelease,
    PauseRollout,
    ResumeRollout,
)
from registry.features.appconfig.rollout.decisions import Judgement, Stopwatch
from registry.features.appconfig.rollout.leader_task import next_command
from registry.features.appconfig.rollout.records import Rollout
from registry.features.appconfig.rollout.schemas import instance_object
from registry.features.appconfig.rollout.step_plan import with_first_state
from registry.features.appconfig.rollout.storage import attended_rollout, canaries_of, last_rollout
from registry.features.appconfig.serve.sources_query import ReadSources
from registry.features.appconfig.store.apply_release import ApplyRelease, Prepared
from registry.state.catalog.commands import Deregister, Register
from registry.values.catalog import (
    CRITICAL,
    PASSING,
    RESTART_PREFIX,
    SERF_CHECK_ID,
    WARNING,
    Check,
    Service,
)
from support.agents.state import newest_replica
from support.inputs.releases import release_of, report_of


class WebFleet:
    """Instances of `web`, each on a node of its name. They report what they are served."""

    def __init__(self, count: int, **report: Any) -> None:
        self.replica = newest_replica()
        self.report = report
        self.reader = self.replica.machine.reader
        self.health: dict[str, str] = {}
        self.has_heartbeats = True
        self._watch = Stopwatch()
        self._now_ms = 0
        self._values = 0
        self.replica.apply(release_of({"web": {}}))
        for number in range(count):
            self.set(f"i{number}", PASSING)

    def set(self, name: str, status: str) -> None:
        self.health[name] = status
        check = Check(check_id="alive", name="alive", service_id=name, status=status)
        service = Service(id=name, name="web")
        self.replica.apply(
            Register(node=name, address="10.0.0.1", service=service, checks=(check,))
        )
        self._follow()

    def set_node_check(self, name: str, check_id: str, status: str) -> None:
        check = Check(check_id=check_id, name=check_id, status=status)
        self.replica.apply(Register(node=name, address="10.0.0.1", checks=(check,)))

    def remove(self, *names: str) -> None:
        for name in names:
            del self.health[name]
            self.replica.apply(Deregister(node=name, service_id=name))

    def release(self, state: State | None = None, **fields: Any) -> None:
        self._values += 1
        command = release_of({"web": {"a": self._values}}, strategy=RolloutStrategy())
        assert command.prepared is not None
        rollout = replace(command.prepared.rollouts[0], salt=str(self._values), **fields)
        rollout = replace(rollout, state=state) if state else with_first_state(self.reader, rollout)
        prepared = replace(command.prepared, rollouts=(rollout,))
        self.replica.apply(replace(command, prepared=prepared))
        self.run(0)

    def served(self, name: str) -> int:
        read = ReadSources(app="web", instance=name, node=name)
        return int(self.replica.ask(read).release)

    def holders(self, number: int = 2) -> list[str]:
        return [name for name in self.health if self.served(name) == number]

    @property
    def rollout(self) -> Rollout:
        found = last_rollout(self.reader, "web")
        assert found is not None
        return found

    def _follow(self) -> None:
        if self.report.get("follows", True) or not self._values:
            for name in self.health:
                report = report_of("web", name, name, release=self.served(name), **self.report)
                self.replica.apply(report)

    def _confirm(self) -> None:
        for canary in canaries_of(self.reader, "web"):
            if canary.asked_index and canary.is_serving and self.has_heartbeats:
                name = canary.instance.id
                asked = ((name, canary.asked_index),)
                self.replica.apply(ConfirmChecks(node=name, service="web", instances=asked))

    def run(self, duration_s: int) -> State:
        """Let the leader work for this time, and return the state of the last release."""
        end_ms = self._now_ms + duration_s * 1000
        while rollout := attended_rollout(self.reader, "web"):
            self._confirm()
            at_ms = self._now_ms
            watch = self._watch
            if command := next_command(
                self.reader, rollout, self.health, Judgement(), watch, at_ms
            ):
                self.replica.apply(command)
                self._follow()
            elif watch.due_ms is not None and watch.due_ms <= end_ms:
                self._now_ms = watch.due_ms
            else:
                break
        self._now_ms = end_ms
        return self.rollout.state

    def set_all(self, names: Iterable[str], status: str) -> None:
        for name in list(names):
            self.set(name, status)


def trying(count: int, after_s: int = 0, **report: Any) -> WebFleet:
    """Release 2 has been rolling for some time. After 240 s, five or more are in the last bake."""
    site = WebFleet(count, **report)
    site.release()
    site.run(after_s)
    return site


def test_the_example_of_the_manual() -> None:
    site = trying(8)
    for holders in (1, 2, 8):
        assert (site.run(119), len(site.holders())) == (State.RUNNING, holders)
        assert site.served("a stranger") == (2 if holders == 8 else 1)
        site.run(1)
    assert site.rollout.state is State.PROMOTED
    assert [each.count for each in site.rollout.planned_steps] == [1, 1, 6]


def test_the_first_step_takes_one_instance_of_each_profile() -> None:
    site = WebFleet(6)
    site.replica.apply(report_of("web", "i3", "i3", release=1, profiles="eu"))
    site.release()
    assert (len(site.holders()), site.served("i3")) == (2, 2)


@pytest.mark.parametrize(
    ("report", "words"),
    [
        ({}, "1 instance reported it as applied and passed the last check ("),
        ({"is_fetch": True}, "1 instance fetched it and passed the last check ("),
    ],
)
def test_the_result_says_what_was_observed(report: dict[str, bool], words: str) -> None:
    reason = trying(1, 600, **report).rollout.reason
    assert reason.startswith(words)
    assert reason.endswith("may need a restart to use the new values") == bool(report)


def test_the_result_claims_no_check_for_an_instance_that_has_none() -> None:
    site = WebFleet(1)
    site.replica.apply(Deregister(node="i0", check_id="alive"))
    site.release()
    assert site.run(600) is State.PROMOTED
    assert site.rollout.reason.startswith("1 instance had no check that could show a failure (")


@pytest.mark.parametrize("check_id", ["alive", "second"], ids=["alone", "beside another check"])
def test_a_heartbeat_alone_shows_only_that_the_values_were_accepted(check_id: str) -> None:
    site = WebFleet(2)
    check = Check(check_id=check_id, name="Heartbeat", type="ttl", service_id="i0", status=PASSING)
    site.replica.apply(Register(node="i0", address="10.0.0.1", checks=(check,)))
    site.release()
    site.run(600)
    reason = site.rollout.reason
    is_alone = check_id == "alive"
    assert reason.startswith(f"{2 - is_alone} of 2 instances reported it as applied and passed")
    assert ("1 of 2 instances accepted the values" in reason) == is_alone
    assert ('health="/path"' in reason) == is_alone


@pytest.mark.parametrize(("count", "state"), [(1, State.PROMOTED), (2, State.RUNNING)])
def test_a_step_that_adds_no_instance_is_skipped(count: int, state: State) -> None:
    rollout = trying(count, 120).rollout
    assert (rollout.state, len(rollout.planned_steps)) == (state, count)


# Harm


def test_the_result_counts_the_harmed_instances_of_all_profiles() -> None:
    site = WebFleet(2)
    site.replica.apply(report_of("web", "i1", "i1", release=1, profiles="eu"))
    site.release()
    for name in site.holders():
        site.replica.apply(report_of("web", name, name, release=2, error="ValueError"))
    site.run(0)
    assert site.rollout.reason == "in step 1, 2 of 2 instances rejected it"


@pytest.mark.parametrize(("down_s", "state"), [(29, State.PROMOTED), (30, State.FAILED)])
def test_an_instance_may_be_critical_for_the_grace_time(down_s: int, state: State) -> None:
    site = trying(2, 100)
    site.set_all(canary := site.holders(), CRITICAL)
    site.run(down_s)
    site.set_all(canary, PASSING)
    assert site.run(600) is state


@pytest.mark.parametrize("status", [WARNING, CRITICAL])
def test_checks_of_the_node_and_older_warnings_play_no_part(status: str) -> None:
    site = WebFleet(1)
    site.set_node_check("i0", "disk", status)
    site.set("i0", WARNING)
    site.release()
    assert site.run(120) is State.PROMOTED
    assert site.rollout.reason.startswith("1 instance got it, but had a warning (")


def test_an_instance_without_the_release_never_counts() -> None:
    site = trying(2, 10)
    site.set_all(site.holders(1), CRITICAL)
    assert site.run(600) is State.PROMOTED


@pytest.mark.parametrize(("count", "state"), [(10, State.PROMOTED), (9, State.FAILED)])
def test_a_large_step_tolerates_a_tenth(count: int, state: State) -> None:
    site = trying(count, 250)
    site.set("i0", CRITICAL)
    assert site.run(600) is state


@pytest.mark.parametrize(("start_s", "state"), [(119, State.PROMOTED), (120, State.FAILED)])
def test_a_new_instance_has_the_timeout_to_pass(start_s: int, state: State) -> None:
    site = trying(5, 250)
    site.set("new", CRITICAL)
    site.run(start_s)
    site.set("new", PASSING)
    assert site.run(600) is state


# Health


@pytest.mark.parametrize("is_replaced", [False, True])
@pytest.mark.parametrize("statuses", [[WARNING], [CRITICAL, WARNING]], ids=["reload", "restart"])
def test_a_new_warning_confirms_no_step(statuses: list[str], is_replaced: bool) -> None:
    site = trying(2)
    (canary,) = site.holders()
    for status in statuses:
        site.set(canary, status)
    if is_replaced:
        site.release()
    assert (site.run(600), len(site.holders(1))) == (State.UNCONFIRMED, 2)
    assert site.rollout.reason == "in step 1, 1 instance had a new warning that did not end in time"


@pytest.mark.parametrize("warned", ["i0", "i1"])
@pytest.mark.parametrize(
    ("status", "state"), [(PASSING, State.PROMOTED), (WARNING, State.UNCONFIRMED)]
)
def test_a_passing_instance_is_the_canary(warned: str, status: str, state: State) -> None:
    site = WebFleet(2)
    site.set(warned, WARNING)
    site.release()
    assert site.holders(1) == [warned]
    site.set_all(site.holders(), status)
    assert site.run(600) is state


@pytest.mark.parametrize("warned", ["i0", "i1"])
def test_a_later_release_begins_on_the_instance_with_a_new_warning(warned: str) -> None:
    site = trying(2, 130)
    site.set(warned, WARNING)
    site.release()
    assert site.holders(3) == [warned]


@pytest.mark.parametrize("status", [CRITICAL, WARNING])
def test_a_step_waits_for_instances_that_restart(status: str) -> None:
    site = WebFleet(8, is_fetch=True)
    site.release(strategy=RolloutStrategy(steps=("all",)).over(DEFAULT_STRATEGY))
    site.set_all(first := site.holders(), status)
    site.run(15)
    assert site.holders() == first
    site.set_all(first, PASSING)
    assert site.run(600) is State.PROMOTED


@pytest.mark.parametrize("warning_s", [100, 300])
def test_a_warning_that_ends_restarts_no_bake(warning_s: int) -> None:
    site = trying(1)
    site.set_node_check("i0", "disk", WARNING)
    site.set("i0", WARNING)
    assert site.run(warning_s) is State.RUNNING
    site.set("i0", PASSING)
    assert site.run(max(0, 120 - warning_s)) is State.PROMOTED


@pytest.mark.parametrize(("count", "state"), [(10, State.PROMOTED), (9, State.UNCONFIRMED)])
def test_a_large_step_tolerates_a_warning_of_a_tenth(count: int, state: State) -> None:
    site = trying(count, 250)
    site.set("i0", WARNING)
    assert site.run(600) is state
    assert f"1 of {count} instances" in site.rollout.reason


@pytest.mark.parametrize(("pause_s", "state"), [(260, State.PROMOTED), (270, State.UNCONFIRMED)])
def test_a_heartbeat_is_awaited_but_not_for_ever(pause_s: int, state: State) -> None:
    site = trying(1, 119)
    site.has_heartbeats = False
    site.run(1 + pause_s)
    site.has_heartbeats = True
    assert site.run(600) is state


def test_a_program_that_keeps_crashing_never_passes_its_step() -> None:
    site = trying(4)
    canary = site.holders()
    while site.run(20) is State.RUNNING:
        assert site.holders() == canary
        site.set_all(canary, CRITICAL if site.health[canary[0]] == PASSING else PASSING)
    assert site.rollout.state is State.UNCONFIRMED
    assert site.rollout.reason == "in step 1, 1 instance kept failing and recovering"


# Departures


@pytest.mark.parametrize(("new", "state"), [(["a", "b"], State.PROMOTED), ([], State.UNCONFIRMED)])
def test_new_instances_settle_departures_in_the_last_bake(new: list[str], state: State) -> None:
    site = trying(2, 230)
    site.remove("i0", "i1")
    site.run(60)
    site.set_all(new, PASSING)
    assert site.run(600) is state


@pytest.mark.parametrize(("count", "state"), [(1, State.PROMOTED), (2, State.UNCONFIRMED)])
def test_an_instance_that_leaves_is_replaced_once(count: int, state: State) -> None:
    site = trying(8)
    for _ in range(count):
        site.remove(*site.holders())
        site.run(40)
    assert len(site.holders()) == 2 - count
    assert site.run(600) is state


@pytest.mark.parametrize("steps", [("1", "all"), ("2", "all"), ("50%", "all"), ("all",)], ids=str)
@pytest.mark.parametrize("count", [2, 3])
def test_workers_that_exit_on_a_release_leave_one_running(
    count: int, steps: tuple[str, ...]
) -> None:
    site = WebFleet(count, is_fetch=True)
    site.release(strategy=RolloutStrategy(steps=steps).over(DEFAULT_STRATEGY))
    while site.run(5) is State.RUNNING:
        site.remove(*site.holders())
    assert (site.rollout.state, len(site.holders(1))) == (State.UNCONFIRMED, 1)
    assert "left after getting the release" in site.rollout.reason


def test_the_last_instance_does_not_replace_one_of_two_canaries() -> None:
    site = WebFleet(3)
    site.release(strategy=RolloutStrategy(steps=("2", "all")).over(DEFAULT_STRATEGY))
    site.remove(site.holders()[0])
    site.run(60)
    assert len(site.holders(1)) == 1
    assert site.run(600) is State.PROMOTED


@pytest.mark.parametrize(("new", "state"), [(["a"], State.PROMOTED), ([], State.UNCONFIRMED)])
def test_only_a_new_instance_replaces_the_canary_of_two(new: list[str], state: State) -> None:
    site = trying(2, 10)
    site.remove(*site.holders())
    site.run(60)
    site.set_all(new, PASSING)
    assert (site.run(0), site.holders()) == (State.RUNNING, new)
    assert site.run(600) is state
    assert "1 instance left after getting the release" in site.rollout.reason


@pytest.mark.parametrize(("error", "state"), [("", State.RUNNING), ("ValueError", State.FAILED)])
def test_a_rejection_counts_although_its_instance_has_left(error: str, state: State) -> None:
    """A program that crashes reports that, and deregisters before the leader has looked."""
    site = trying(8)
    (name,) = site.holders()
    site.replica.apply(report_of("web", name, name, release=2, error=error))
    site.remove(name)
    assert site.run(0) is state


def test_programs_that_exit_and_return_under_new_ids_end_the_rollout() -> None:
    site = WebFleet(4, is_fetch=True)  # so they exit before they have settled
    site.release()
    for number in range(60):
        site.run(5)
        site.remove(*(exited := site.holders()))
        site.run(5)
        site.set_all([f"new{number}"] * len(exited), PASSING)
    assert site.rollout.state is State.UNCONFIRMED


def test_programs_that_register_and_exit_in_turns_end_the_rollout() -> None:
    site = WebFleet(16, is_fetch=True)
    site.release(strategy=RolloutStrategy(steps=("4", "all")).over(DEFAULT_STRATEGY))
    site.remove(*(exited := site.holders()))
    for name in exited * 15:
        site.set(name, CRITICAL)
        site.run(5)
        site.remove(name)
        site.run(5)
    assert site.rollout.state is State.UNCONFIRMED


@pytest.mark.parametrize("is_paused", [False, True])
def test_a_new_instance_that_has_got_the_release_is_waited_for(is_paused: bool) -> None:
    site = trying(2, 150, is_fetch=True)
    if is_paused:
        site.replica.apply(PauseRollout(app="web"))
    site.remove("i0", "i1")
    site.run(3600 if is_paused else 115)
    site.set("new", PASSING)
    site.replica.apply(ResumeRollout(app="web"))
    site.run(0)
    site.set("new", CRITICAL)  # it restarts for the release
    site.run(20)
    site.set("new", PASSING)
    assert site.run(600) is State.PROMOTED


@pytest.mark.parametrize("check_id", [SERF_CHECK_ID, "_node_maintenance"])
def test_a_failed_agent_and_maintenance_are_departures(check_id: str) -> None:
    site = trying(3, 10)
    site.set_node_check(site.holders()[0], check_id, CRITICAL)
    assert site.run(600) is State.PROMOTED


# Untried releases


@pytest.mark.parametrize(("after_s", "state"), [(119, State.FAILED), (120, State.UNTRIED)])
def test_an_untried_release_is_watched_for_one_bake(after_s: int, state: State) -> None:
    site = trying(2, after_s, follows=False)
    assert (site.rollout.state, len(site.holders())) == (State.UNTRIED, 2)
    site.set("i0", CRITICAL)
    assert (site.run(600), site.served("i1")) == (state, 1 if state is State.FAILED else 2)


def test_a_second_untried_release_does_not_hide_the_harm_of_the_first() -> None:
    site = trying(1, 10, follows=False)
    site.set("i0", CRITICAL)
    site.release()
    assert (site.run(30), site.served("i0")) == (State.FAILED, 1)


def test_an_approved_release_begins_with_the_instances_of_that_moment() -> None:
    site = WebFleet(0)
    site.release(State.WAITING)
    site.set_all("ab", PASSING)
    site.replica.apply(ApproveRelease(number=2, applications=("web",)))
    assert (site.run(0), len(site.holders())) == (State.RUNNING, 1)


# Releases that follow each other


@pytest.mark.parametrize("count", [1, 8])
@pytest.mark.parametrize(("status", "state"), [(PASSING, State.PROMOTED), (CRITICAL, State.FAILED)])
def test_later_releases_are_tried_on_the_harmed_instance(
    count: int, status: str, state: State
) -> None:
    site = trying(count)
    site.set_all(canary := site.holders(), CRITICAL)
    for number in range(3, 8):
        site.release()
        assert (site.run(10), site.holders(number)) == (State.RUNNING, canary)
    site.set_all(canary, status)
    assert site.run(600) is state


def test_a_harmed_instance_stays_chosen_while_another_profile_restarts() -> None:
    site = WebFleet(0)
    for name in "abcd":
        site.report["profiles"] = "eu" if name in "ab" else "us"
        site.set(name, PASSING)
        del site.health[name]  # so its report keeps this profile
    site.report, site.health = {}, dict.fromkeys("abcd", PASSING)
    site.release()
    site.set_all(canaries := site.holders(), CRITICAL)
    site.release()
    site.run(10)
    assert sorted(site.holders(2) + site.holders(3)) == canaries


def test_a_release_that_replaces_one_in_its_last_step_begins_on_one_instance() -> None:
    site = trying(8, 250)
    site.release()
    assert (len(site.holders(2)), len(site.holders(3))) == (7, 1)


@pytest.mark.parametrize(("status", "state"), [(PASSING, State.PROMOTED), (CRITICAL, State.FAILED)])
def test_a_release_with_nothing_new_restarts_no_wait(status: str, state: State) -> None:
    site = trying(8, 330)
    site.set("i0", status)
    for _ in range(3):
        assert site.rollout.state is State.RUNNING
        site.release(keeps_step=True)
        site.run(10)
    assert site.rollout.state is state


# Going back


def restarts_together(site: WebFleet, number: int) -> list[int]:
    """Each instance needs 5 s to start once it has lost the release with this number."""
    batches = []
    restarted = set[str]()
    site.has_heartbeats = False
    while site.run(0) and (batch := set(site.health) - set(site.holders(number)) - restarted):
        batches.append(len(batch))
        restarted |= batch
        site.set_all(batch, CRITICAL)
        site.run(5)
        assert len(site.holders(number)) == len(site.health) - len(restarted)
        site.set_all(batch, PASSING)
        for canary in canaries_of(site.reader, "web"):
            asked = ((canary.instance.id, canary.asked_index),)
            site.replica.apply(
                ConfirmChecks(node=canary.instance.id, service="web", instances=asked)
            )
    return batches


def test_after_a_failure_the_harmed_instance_returns_first() -> None:
    site = trying(8, 250)
    site.set("i0", CRITICAL)
    assert (site.run(30), site.holders(1)) == (State.FAILED, ["i0"])
    assert restarts_together(site, 2) == [1, 2, 2, 2, 1]


@pytest.mark.parametrize(("is_immediate", "batches"), [(False, [2, 2, 2, 2]), (True, [8])])
@pytest.mark.parametrize("is_promoted", [False, True])
def test_a_rollback_is_paced_unless_it_is_immediate(
    is_promoted: bool, is_immediate: bool, batches: list[int]
) -> None:
    site = trying(8, 600 if is_promoted else 250)
    site.has_heartbeats = False
    if is_promoted:
        site.release(State.APPLIED, rollback_of=1, is_immediate=is_immediate)
    else:
        ending = Prepared(makes_release=False, ended=("web",), is_immediate=is_immediate)
        site.replica.apply(ApplyRelease(prepared=ending))
    assert restarts_together(site, 2) == batches


@pytest.mark.parametrize(
    ("before", "after", "returned"),
    [(PASSING, CRITICAL, 2), (PASSING, WARNING, 2), (WARNING, WARNING, 4)],
    ids=["critical", "new warning", "old warning"],
)
def test_a_rollback_waits_for_instances_that_restart(
    before: str, after: str, returned: int
) -> None:
    site = trying(8, 600, is_fetch=True)
    site.set_all(site.health, before)
    site.release(State.APPLIED, rollback_of=1)
    site.set_all(site.holders(3), after)
    site.run(15)
    assert len(site.holders(3)) == returned
    site.run(4 * 30)  # each batch waits for the grace time at most
    assert not site.holders()


@pytest.mark.parametrize("warned", ["i0", "i1"])
def test_an_instance_with_a_new_warning_returns_before_the_one_that_works(warned: str) -> None:
    site = trying(2, 130)
    site.set(warned, WARNING)
    site.replica.apply(ApplyRelease(prepared=Prepared(makes_release=False, ended=("web",))))
    site.run(15)
    assert site.holders(1) == [warned]


def test_instances_that_do_not_recover_delay_the_return_by_the_grace_time() -> None:
    site = trying(5, 250)
    site.set("i0", CRITICAL)
    site.run(59)
    assert len(site.holders()) == 4
    site.run(1)
    assert not site.holders()


@pytest.mark.slow
def test_the_work_of_a_release_grows_in_line_with_its_rollouts() -> None:
    def cpu_s(count: int) -> float:
        """To begin a rollout for each application, and to replace them all."""
        replica = newest_replica()
        values = {f"app{number}": {"a": 1} for number in range(count)}
        commands = [release_of(values, strategy=RolloutStrategy())] * 2
        began_s = time.process_time()
        replica.apply_all(commands)
        return time.process_time() - began_s

    assert cpu_s(1000) < 50 * cpu_s(100)


@pytest.mark.slow
def test_the_work_for_a_failing_instance_does_not_grow_with_the_fleet() -> None:
    def calls(count: int) -> int:
        site = WebFleet(0, follows=False)
        site.release()  # from now on, no instance reports
        site.set_all(names := [f"i{number}" for number in range(count)], PASSING)
        site.release()
        assert len(canaries_of(site.reader, "web")) == count
        with cProfile.Profile() as profile:
            site.set_all(names[:100], CRITICAL)
        return sum(entry.callcount for entry in profile.getstats())

    assert calls(3000) < 2 * calls(100)


@pytest.mark.parametrize("name", ["Restart check", "Neustart"])
@pytest.mark.parametrize("is_restart", [True, False])
def test_a_restart_is_known_by_the_id_of_its_check(name: str, is_restart: bool) -> None:
    site = trying(1)
    check_id = f"{RESTART_PREFIX}i0" if is_restart else "own"
    for status in (CRITICAL, PASSING):
        check = Check(check_id=check_id, name=name, service_id="i0", status=status)
        site.replica.apply(Register(node="i0", address="10.0.0.1", checks=(check,)))
    (canary,) = canaries_of(site.reader, "web")
    assert bool(instance_object(canary).problem) != is_restart


@pytest.mark.parametrize(
    ("kinds", "is_weak"), [(["tcp"], True), (["http"], False), (["tcp", "http"], False)]
)
def test_the_result_says_if_only_the_port_was_checked(kinds: list[str], is_weak: bool) -> None:
    site = WebFleet(1)
    for check_id, kind in zip(("alive", "other"), kinds, strict=False):
        check = Check(check_id=check_id, name="it", service_id="i0", status=PASSING, type=kind)
        site.replica.apply(Register(node="i0", address="10.0.0.1", checks=(check,)))
    site.release()
    assert site.run(1000) is State.PROMOTED
    text = site.rollout.why.text("web")
    assert ("only the port was checked" in text, "-health" in text) == (is_weak, is_weak)
    assert ("passed the last check" in text) != is_weak


@pytest.mark.parametrize("exits", [True, False])
@pytest.mark.parametrize(("count", "state"), [(1, State.UNTRIED), (5, State.PROMOTED)])
def test_the_result_counts_critical_instances_that_leave(
    count: int, state: State, exits: bool
) -> None:
    site = WebFleet(count)
    site.set("i0", CRITICAL)
    site.release()
    while not site.rollout.is_open:
        assert site.run(10) is State.RUNNING
    if exits:
        site.remove("i0")
    assert site.run(1000) is state
    assert ("left after getting the release" in site.rollout.why.text("web")) == exits
