"""What the state records about an instance that has got a release."""

from __future__ import annotations

import pytest

from registry.features.appconfig.files.policy import Terms
from registry.features.appconfig.rollouts.commands import AdvanceRollout
from registry.features.appconfig.rollouts.confirmations import ConfirmChecks
from registry.features.appconfig.rollouts.records import (
    BAKING,
    CONFIRMING,
    STARTING,
    Instance,
    Trial,
)
from registry.features.appconfig.rollouts.storage import TRIALS
from registry.state.catalog.commands import Deregister, Register
from registry.values.catalog import CRITICAL, PASSING, Check, Service
from support.agents.state import newest_replica
from support.inputs.releases import release_of, report_of

INSTANCE = Instance(app="web", node="n", id="web", service="web", follows=True, is_attested=True)


def registration(status: str) -> Register:
    check = Check(name="alive", service_id="web", status=status)
    return Register(
        node="n", address="10.0.0.1", service=Service(id="web", name="web"), checks=(check,)
    )


def trial_after(events: str) -> Trial:
    replica = newest_replica()
    replica.apply_all([registration(PASSING), release_of({"web": {}}, terms=Terms())])
    replica.apply(AdvanceRollout(app="web", number=1, step=0, phase=STARTING, taken=(INSTANCE,)))
    for event in events.split():
        (trial,) = TRIALS.scan(replica.machine.reader)
        commands = {
            "reports": report_of("web", "n", "web", release=1),
            "confirms": ConfirmChecks(
                node="n", service="web", instances=(("web", trial.asked_index),)
            ),
            "fails": registration(CRITICAL),
            "passes": registration(PASSING),
            "leaves": Deregister(node="n", service_id="web"),
            "baked": AdvanceRollout(app="web", number=1, step=0, phase=CONFIRMING),
        }
        if event == "later":
            replica.now_ms += 60_000
        else:
            replica.apply(commands[event])
    return next(iter(TRIALS.scan(replica.machine.reader)))


@pytest.mark.parametrize(
    ("events", "is_ready", "failures"),
    [
        ("reports confirms", True, 0),
        ("confirms reports", False, 0),
        ("reports confirms baked", False, 0),
        ("reports confirms fails passes", False, 0),
        ("reports confirms fails passes confirms", True, 0),
        ("later reports fails passes confirms", True, 0),
        ("reports confirms later fails passes confirms", True, 1),
        ("reports fails passes fails passes confirms", True, 1),
        ("reports leaves passes confirms", False, 0),
        ("leaves fails reports passes confirms", True, 0),
        ("leaves passes leaves passes reports confirms", True, 1),
    ],
)
def test_one_early_restart_is_no_failure_and_needs_new_evidence(
    events: str, is_ready: bool, failures: int
) -> None:
    trial = trial_after(events)
    assert (trial.is_ready, trial.failures) == (is_ready, failures)


def test_an_instance_that_joins_keeps_its_report_and_has_time_to_start() -> None:
    replica = newest_replica()
    replica.apply(release_of({"web": {}}, terms=Terms()))
    replica.apply(AdvanceRollout(app="web", number=1, step=2, phase=BAKING))
    replica.apply_all([registration(CRITICAL), report_of("web", "n", "web", release=1)])
    replica.apply(AdvanceRollout(app="web", number=1, step=2, phase=BAKING, taken=(INSTANCE,)))
    (trial,) = TRIALS.scan(replica.machine.reader)
    assert (trial.has_joined, trial.is_recovering) == (True, True)
    replica.apply(registration(PASSING))
    (trial,) = TRIALS.scan(replica.machine.reader)
    assert (trial.is_ready, trial.is_recovering) == (True, False)


def test_an_instance_that_fails_and_then_leaves_was_not_scaled_in() -> None:
    assert trial_after("reports confirms leaves").has_left
    assert not trial_after("reports fails leaves").has_left
