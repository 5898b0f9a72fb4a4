"""Drains and weights in the replicated state: whom they reach, and what they outlast."""

from typing import Any

import pytest
from msgspec.structs import replace

from registry.appconfig.files.rollout_strategy import RolloutStrategy
from registry.features.appconfig.rollout.commands import AdvanceRollout
from registry.features.appconfig.rollout.fleet import health_of, instances_of_application
from registry.features.appconfig.rollout.records import STARTING, Instance
from registry.features.appconfig.rollout.storage import CANARIES
from registry.features.appconfig.tables.served_releases import ServedRelease
from registry.features.steering import storage
from registry.features.steering.state import (
    Blocker,
    EndDrain,
    ExpireDrain,
    ReadDrains,
    ReadWeights,
    SetDrain,
    SetWeight,
)
from registry.features.timeline.queries import ReadTimeline
from registry.state.base import Command
from registry.state.catalog.commands import Deregister, FailCheck, Register
from registry.state.catalog.health import ChecksInState, ServiceHealth
from registry.state.catalog.history import history_of
from registry.state.catalog.records import get_check, get_service
from registry.state.sessions import SessionCreate, SessionList
from registry.state.txn import CheckOperation, Txn
from registry.values.catalog import FAIL_OPEN_KEY, Check, Locality, Service, Weights
from registry.values.steering import DRAIN_PREFIX, Target
from support.agents.state import Replica, newest_replica
from support.inputs.releases import release_of

WEB = Target("web")
FIRST = Target("web", "web-a1")
DRAIN = Check(node="a1", check_id=DRAIN_PREFIX + "web-a1", status="passing")


def instance(node: str, name: str = "web", status: str = "passing", **fields: Any) -> Register:
    """The first letter of the node is its zone."""
    usual = Service(id=f"{name}-{node}", name=name, tags=("v1",), meta={"k": "old"})
    service = replace(usual, **fields)
    check = Check(check_id=name, service_id=service.id, status=status, output="ran")
    zone = Locality(zone=node[0])
    return Register(node=node, address="10.0.0.1", locality=zone, service=service, checks=(check,))


FLEET = (instance("a1"), instance("a2"), instance("b1"), instance("a1", "db"))


@pytest.fixture
def replica() -> Replica:
    replica = newest_replica()
    replica.apply_all(FLEET)
    return replica


def drain(replica: Replica, target: Target, *, force: bool = True, **fields: Any) -> Any:
    return replica.apply(SetDrain(target=target, force=force, **fields))


def undrain(replica: Replica, target: Target, label: str = "") -> Any:
    return replica.apply(EndDrain(target=target, label=label))


def weigh(replica: Replica, target: Target, weight: int | None) -> Any:
    return replica.apply(SetWeight(target=target, weight=weight))


def drained(replica: Replica) -> str:
    return " ".join(each.service_id for each in replica.ask(ChecksInState(state="critical")))


def first(replica: Replica) -> Service:
    found = get_service(replica.machine.reader, "a1", "web-a1")
    assert found
    return found


def values(service: Service) -> tuple[object, ...]:
    return service.meta, service.weights


@pytest.mark.parametrize(
    ("target", "ids"),
    [
        (Target("WEB"), "web-a1 web-a2 web-b1"),
        (Target(zone="a"), "db-a1 web-a1 web-a2"),
        (Target("web", zone="A"), "web-a1 web-a2"),
        (Target(node="A1"), "db-a1 web-a1"),
        (Target("web", node="a1"), "web-a1"),
        (FIRST, "web-a1"),
        (Target("web", "web-a1", "a2"), ""),
        (Target("web", "db-a1", "a1"), ""),
    ],
    ids=str,
)
def test_a_drain_covers_present_and_later_instances(
    replica: Replica, target: Target, ids: str
) -> None:
    replica.apply(instance("a1", "consul", id="consul"))
    assert drain(replica, target).instances == len(ids.split())
    assert drained(replica) == ids
    replica.apply_all([Deregister(node=each.node) for each in FLEET])
    assert not drained(replica)
    replica.apply_all(FLEET)
    assert drained(replica) == ids
    checks = replica.ask(ChecksInState(state="critical"))
    assert all(history_of(replica.machine.reader, each) for each in checks)
    undrain(replica, target)
    assert not drained(replica)


@pytest.mark.parametrize(
    "command",
    [
        instance("a1"),
        Deregister(node="a1", check_id=DRAIN.check_id.upper()),
        replace(instance("a1", "db"), checks=(replace(DRAIN, service_id="db-a1"),)),
        Txn(operations=(CheckOperation(verb="delete", check=DRAIN),)),
        Txn(operations=(CheckOperation(verb="set", check=DRAIN),)),
        SetDrain(target=FIRST),
        SetWeight(target=FIRST, weight=5),
    ],
)
def test_other_writes_lift_nothing_and_raise_no_index(replica: Replica, command: Command) -> None:
    drain(replica, FIRST)
    weigh(replica, FIRST, 5)
    queries = ServiceHealth(name="web"), ReadDrains(), ReadWeights(), ReadTimeline()
    before = [each.run(replica.machine.reader) for each in queries]
    replica.apply(command)
    assert [each.run(replica.machine.reader) for each in queries] == before


def test_the_more_specific_weight_wins_and_a_reset_restores_the_last_registration(
    replica: Replica,
) -> None:
    weigh(replica, FIRST, 7)
    assert weigh(replica, WEB, 3).shadowed == 1
    assert values(first(replica)) == ({"k": "old", "weight": "7"}, Weights(7, 1))
    replica.apply(instance("a1", meta=None, weights=Weights(7, 5)))
    assert weigh(replica, FIRST, None).shadowed == 1
    assert values(first(replica)) == ({"weight": "3"}, Weights(3, 3))
    assert weigh(replica, WEB, None).shadowed == 0
    assert values(first(replica)) == (None, Weights(7, 5))


def test_a_drain_and_a_weight_of_one_target_are_independent(replica: Replica) -> None:
    weigh(replica, FIRST, 7)
    drain(replica, FIRST, ttl_ms=1)
    replica.now_ms += 1
    replica.apply(ExpireDrain())
    assert (drained(replica), first(replica).weights) == ("", Weights(7, 1))
    drain(replica, FIRST)
    weigh(replica, FIRST, None)
    assert (drained(replica), first(replica).weights) == ("web-a1", Weights())


def test_a_program_neither_replaces_nor_ends_the_drain_of_an_operator(replica: Replica) -> None:
    for labels, left in (("job",), ""), (("job", ""), "web-a1"), (("", "job"), "web-a1"):
        for label in labels:
            drain(replica, FIRST, label=label)
        undrain(replica, FIRST, "job")
        assert drained(replica) == left
        undrain(replica, FIRST)
        assert not drained(replica)


def test_an_undrain_names_what_keeps_its_instances_out(replica: Replica) -> None:
    maintenance = Check(check_id="_node_maintenance", status="critical", notes="kernel")
    replica.apply(replace(instance("b1"), checks=(maintenance,)))
    replica.apply(instance("a2", status="critical"))  # a failure is no obstacle
    drain(replica, Target(node="a1"), reason="disk")
    drain(replica, WEB)
    outcome = undrain(replica, WEB)
    assert (outcome.instances, outcome.still_out) == (3, 2)
    assert outcome.obstacles == (
        Blocker("drain", Target(node="a1"), "disk"),
        Blocker("maintenance", Target(node="b1"), "kernel"),
    )
    assert undrain(replica, Target(node="a1")).obstacles == ()


def test_a_registration_cannot_forge_a_drain(replica: Replica) -> None:
    drain(replica, FIRST)
    other = newest_replica()
    other.apply(instance("a1", adjusted=first(replica).adjusted))
    assert first(other).adjusted is None


def test_an_instance_follows_its_zone_and_its_name(replica: Replica) -> None:
    drain(replica, Target("web", zone="b"))
    replica.apply(Register(node="a1", address="10.0.0.1", locality=Locality(zone="b")))
    replica.apply(instance("b1", locality=Locality(zone="c")))
    assert drained(replica) == "web-a1"
    replica.apply(replace(instance("a1", "shop", id="web-a1"), skip_node_update=True))
    assert not drained(replica)


@pytest.mark.parametrize(
    ("status", "names"),
    [("passing", ("db",)), ("warning", ("db", "web")), ("critical", ("db", "web"))],
)
def test_the_last_healthy_instance_needs_force(
    replica: Replica, status: str, names: object
) -> None:
    replica.apply_all([instance("b1", status=status), instance("a1", "dead", "critical")])
    assert drain(replica, Target(zone="a"), force=False).endangered == names
    assert (replica.ask(ReadDrains()), first(replica).adjusted) == ([], None)


def test_so_does_the_last_that_fails_open(replica: Replica) -> None:
    for node in ("a1", "a2", "b1"):
        replica.apply(instance(node, status="critical", meta={FAIL_OPEN_KEY: "50%"}))
    assert drain(replica, FIRST, force=False).instances
    assert drain(replica, WEB, force=False).endangered == ("web",)


def test_earlier_drains_count_for_that(replica: Replica) -> None:
    assert drain(replica, Target(zone="b"), force=False).instances
    assert drain(replica, FIRST, force=False).instances
    assert drain(replica, Target(node="a2"), force=False).endangered == ("web",)


def test_a_drain_is_no_failure(replica: Replica) -> None:
    replica.apply(SessionCreate(node="a1", node_checks=("web",)))
    replica.apply(instance("a1", meta={FAIL_OPEN_KEY: "100%"}))
    drain(replica, WEB)
    assert replica.ask(SessionList())
    assert not replica.ask(ServiceHealth(name="web", passing_only=True))
    failed = Check(check_id="new", service_id="web-a1", service_name="web")
    replica.apply(FailCheck(node="a1", check=failed))
    assert get_check(replica.machine.reader, "a1", "new")


def test_a_drained_instance_is_no_evidence(replica: Replica) -> None:
    def evidence() -> list[tuple[bool, int]]:
        return [(each.is_ready, each.failures) for each in CANARIES.scan(replica.machine.reader)]

    replica.apply(release_of({"web": {"a": 1}}, strategy=RolloutStrategy(steps=("1", "all"))))
    taken = Instance(app="web", node="a1", id="web-a1", service="web")
    replica.apply(AdvanceRollout(app="web", number=1, step=0, phase=STARTING, taken=(taken,)))
    assert evidence() == [(True, 0)]
    drain(replica, FIRST)
    assert evidence() == [(False, 0)]
    replica.apply_all([Deregister(node="a1"), instance("a1")])
    assert evidence() == [(False, 0)]
    instances = instances_of_application(replica.machine.reader, ServedRelease(app="web"))
    assert health_of(instances["a1", "web-a1"].checks) == "maintenance"


def test_a_snapshot_has_drains_and_their_expiry(replica: Replica) -> None:
    registered = values(first(replica))
    for ttl_ms in (10, 20):
        drain(replica, FIRST, expires_ms=replica.now_ms + ttl_ms)
    restored = newest_replica()
    restored.restore(replica.dump())
    for ids in ("web-a1", ""):
        restored.now_ms += 10
        restored.apply(ExpireDrain())
        assert drained(restored) == ids
    assert values(first(restored)) == registered


@pytest.mark.parametrize("target", [WEB, Target(node="a1"), Target(zone="a")], ids=str)
def test_each_change_is_one_entry_of_the_timeline(replica: Replica, target: Target) -> None:
    query = ReadTimeline(service="web", after=(replica.index, 99))
    drain(replica, target)
    undrain(replica, target)
    weigh(replica, target, 2)
    weigh(replica, target, None)
    drain(replica, target, ttl_ms=1)
    replica.now_ms += 1
    replica.apply(ExpireDrain())
    of_drain = [("drain", "drained"), ("drain", "undrained")]
    found = [(each.kind, each.action) for each in replica.ask(query).entries]
    assert found == [*of_drain, ("weight", "set"), ("weight", "removed"), *of_drain]


def test_a_full_service_loses_only_the_drains_of_ids_that_have_gone(
    replica: Replica, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage, "GROUP_MAX", 2)
    for target in (FIRST, Target("web", "gone"), Target("web", zone="z"), Target("db")):
        drain(replica, target)
    assert "end some" in drain(replica, WEB).reason
    assert drain(replica, FIRST, reason="again").instances == 1
    targets = [each.target for each in replica.ask(ReadDrains(service="web"))]
    assert targets == [FIRST, Target("web", zone="z")]


def test_a_service_has_a_limited_number_of_weights(
    replica: Replica, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage, "GROUP_MAX", 1)
    assert [weigh(replica, FIRST, each).instances for each in (2, 3)] == [1, 1]
    assert "end some" in weigh(replica, WEB, 2).reason


def test_the_drains_of_programs_do_not_push_out_that_of_an_operator(
    replica: Replica, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage, "GROUP_MAX", 2)
    for name, label in {"broken": "", "first": "job", "second": "job"}.items():
        drain(replica, Target("web", name), label=label)
    left = [each.target.service_id for each in replica.ask(ReadDrains())]
    assert left == ["broken", "second"]
