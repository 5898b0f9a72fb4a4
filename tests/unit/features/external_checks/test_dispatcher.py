"""Who runs an external check, and which result counts."""

import pytest

from registry.agent.outbound.networks import AllowedNetworks
from registry.errors import Rejected
from registry.features.external_checks.calls import HeartbeatCall, Outcome, Result
from registry.features.external_checks.dispatcher import (
    OVERDUE_TICKS,
    PROBATION_TICKS,
    PROBERS_MAX,
    RETURN_TICKS,
    SILENT_TICKS,
    Dispatcher,
    Key,
)
from registry.values.catalog import Check, CheckSpec
from registry.values.text.durations import SECOND

KEYS = [(f"db{number}", "port") for number in range(30)]


class Fleet:
    """Probers that find the same for each job; None is no result."""

    def __init__(self, **finds: Outcome | None) -> None:
        self.finds = finds
        self.dispatcher = Dispatcher("first")
        self.cursors: dict[str, str] = {}
        self.jobs: dict[str, dict[int, str]] = {}
        self.define("10.0.0.1:5432")

    def define(self, target: str) -> None:
        for key in KEYS:
            spec = CheckSpec(tcp=target, deregister_critical_service_after_ns=90 * SECOND)
            check = Check(node=key[0], check_id=key[1], service_id="db", definition=spec)
            self.dispatcher.put(key, check)

    def beat(self, name: str, results: dict[int, Result]) -> None:
        call = HeartbeatCall(
            0, name, ("10.0.0.0/8",), self.cursors.get(name, ""), (*results.items(),)
        )
        work = self.dispatcher.heartbeat(call)
        kept = {} if work.is_reset else self.jobs[name]
        self.cursors[name] = work.cursor
        self.jobs[name] = {n: job for n, job in kept.items() if n not in work.jobs}
        self.jobs[name] |= {n: job.check_id for n, job in work.jobs.items() if job}

    def run(self, ticks: int) -> set[tuple[Key, str]]:
        """Return all verdicts of this time."""
        verdicts = set()
        for _ in range(ticks):
            for name, found in self.finds.items():
                self.beat(
                    name, dict.fromkeys(self.jobs.get(name, ()), Result(found)) if found else {}
                )
            self.dispatcher.tick()
            keys, self.dispatcher.changed = self.dispatcher.changed, {}
            verdicts |= {(key, it.outcome) for key in keys if (it := self.dispatcher.decide(key))}
        return verdicts

    def problem(self) -> str:
        return self.dispatcher.describe(KEYS[0]).problem


def everywhere(status: str) -> set[tuple[Key, str]]:
    return {(key, status) for key in KEYS}


def test_each_check_runs_once_and_only_those_of_a_silent_prober_move() -> None:
    fleet = Fleet(a="passing", b="passing", c="passing")
    assert fleet.run(3) == everywhere("passing")
    before = dict(fleet.jobs)
    assert sum(map(len, before.values())) == len(KEYS)
    assert min(map(len, before.values())) >= 5
    del fleet.finds["c"]
    fleet.run(SILENT_TICKS + 1)
    assert len({*fleet.jobs["a"].values(), *fleet.jobs["b"].values()}) == len(KEYS)
    assert all(before[name].items() <= fleet.jobs[name].items() for name in "ab")


@pytest.mark.parametrize(
    ("a", "b", "status"),
    [
        ("critical", "passing", "passing"),
        ("critical", "warning", "warning"),
        ("critical", "critical", "critical"),
        ("refused", "passing", "passing"),
        ("refused", "critical", "critical"),
        (None, "passing", "passing"),
        (None, "critical", "critical"),
    ],
)
def test_the_verdict_of_two_probers(a: Outcome | None, b: Outcome, status: str) -> None:
    ticks = PROBATION_TICKS if a else OVERDUE_TICKS
    assert Fleet(a=a, b=b).run(ticks + 5) == everywhere(status)


def test_a_settled_prober_waits_for_one_witness_which_stops_after_the_failure() -> None:
    fleet = Fleet(a="passing", b="passing", c="passing")
    fleet.run(PROBATION_TICKS)
    fleet.finds["a"] = "critical"
    assert fleet.run(5) == everywhere("passing")
    fleet.finds = dict.fromkeys("abc", "critical")
    assert fleet.run(5) == everywhere("critical")
    assert sum(map(len, fleet.jobs.values())) == 2 * len(KEYS)
    fleet.finds = dict.fromkeys("abc", "passing")
    assert fleet.run(2) == everywhere("passing")
    assert sum(map(len, fleet.jobs.values())) == len(KEYS)


def test_the_first_prober_that_finds_a_new_leader_denies_nothing_at_once() -> None:
    fleet = Fleet(a="critical", b="passing")
    fleet.run(PROBATION_TICKS)
    fleet.dispatcher, fleet.finds = Dispatcher("second"), {"a": "critical"}
    fleet.define("10.0.0.1:5432")
    assert not fleet.run(PROBATION_TICKS - 1)
    assert fleet.run(1) == everywhere("critical")


def test_a_contradicted_prober_waits_for_the_restart_of_the_other() -> None:
    fleet = Fleet(a="critical", b="passing")
    fleet.run(PROBATION_TICKS)
    del fleet.finds["b"]
    assert fleet.run(RETURN_TICKS) <= everywhere("passing")
    assert fleet.run(SILENT_TICKS + 1) == everywhere("critical")


@pytest.mark.parametrize(("name", "after_ticks"), [("a", SILENT_TICKS + 1), ("b", 0)])
def test_a_lost_answer_does_not_end_that_wait(name: str, after_ticks: int) -> None:
    fleet = Fleet(a="critical", b="passing")
    fleet.run(PROBATION_TICKS)
    del fleet.finds["b"]
    fleet.run(after_ticks)
    del fleet.cursors[name]
    fleet.beat(name, {})
    assert not fleet.run(RETURN_TICKS - 2)
    assert fleet.run(2) == everywhere("critical")


def test_a_result_counts_only_for_the_probers_own_current_job() -> None:
    fleet = Fleet(a=None, b=None)
    fleet.run(2)
    results = dict.fromkeys(fleet.jobs["a"], Result("passing"))
    fleet.beat("b", results)
    assert not fleet.run(1)
    fleet.define("10.0.0.2:5432")
    fleet.beat("a", results)
    assert not fleet.run(1)


def test_the_jobs_of_a_lost_answer_are_sent_again() -> None:
    fleet = Fleet(a="passing")
    fleet.run(1)
    assert fleet.dispatcher.heartbeat(HeartbeatCall(node="a", cursor=fleet.cursors["a"])).jobs
    assert fleet.run(3) == everywhere("passing")


def test_a_check_without_a_result_has_a_reason() -> None:
    fleet = Fleet(a=None)
    assert fleet.problem().startswith("there is no prober")
    assert not fleet.run(2)
    assert fleet.problem() == ""
    assert not fleet.run(OVERDUE_TICKS)
    assert "overloaded" in fleet.problem()
    fleet.finds["a"] = "refused"
    assert not fleet.run(1)
    assert fleet.problem().startswith("each prober refuses it")
    fleet.define("192.168.0.1:5432")
    assert not fleet.run(2)
    assert fleet.problem().endswith("not in any prober's external_check_cidrs")
    assert not fleet.jobs["a"]


@pytest.mark.parametrize("between", [{}, {"a": "passing"}, {"a": "refused"}])
def test_only_a_failure_that_was_seen_all_the_time_is_reaped(
    between: dict[str, Outcome | None],
) -> None:
    fleet = Fleet(a="critical")
    fleet.run(80)
    fleet.finds = between
    fleet.run(SILENT_TICKS + 1)
    fleet.finds = {"a": "critical"}
    fleet.run(90)
    assert not fleet.dispatcher.must_deregister(KEYS[0])
    fleet.run(PROBATION_TICKS)
    assert fleet.dispatcher.must_deregister(KEYS[0])


def test_the_number_of_probers_is_limited() -> None:
    fleet = Fleet()
    for number in range(PROBERS_MAX):
        fleet.beat(f"p{number}", {})
    with pytest.raises(Rejected, match="already has 64"):
        fleet.beat("one-more", {})


@pytest.mark.parametrize(
    ("cidrs", "allowed", "refused"),
    [
        ("10.8.0.0/16", "10.8.0.1 ::ffff:10.8.0.1", "10.9.0.1 fd00::1 db"),
        ("0.0.0.0/0 ::/0", "10.0.0.1 fd00::1", "127.0.0.1 ::1 ::ffff:127.0.0.1 169.254.169.254"),
        ("127.0.0.0/8 0.0.0.0/0 ::/0", "127.0.0.1", "0.0.0.0 :: fe80::1%eth0"),
    ],
)
def test_allowed_networks(cidrs: str, allowed: str, refused: str) -> None:
    addresses = f"{refused} {allowed}".split()
    assert AllowedNetworks(cidrs.split()).among(addresses) == allowed.split()
