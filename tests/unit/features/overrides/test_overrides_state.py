"""Overrides in the replicated state: whom they reach, and what they outlast."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from registry.calls.syncs import WithdrawCall
from registry.features.appconfig.files.policy import Terms
from registry.features.appconfig.rollouts.commands import AdvanceRollout
from registry.features.appconfig.rollouts.fleet import health_by_place
from registry.features.appconfig.rollouts.records import STARTING, Instance
from registry.features.appconfig.rollouts.storage import TRIALS
from registry.features.overrides import storage
from registry.features.overrides.state import ExpireOverride, ReadOverrides, SetOverride
from registry.features.timeline.queries import ReadTimeline
from registry.server.cluster.agent_syncs import withdrawal
from registry.state.base import Command
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.health import ChecksInState, ServiceHealth
from registry.state.catalog.history import history_of
from registry.state.catalog.records import get_service
from registry.state.sessions import SessionCreate, SessionList
from registry.state.txn import CheckOperation, Txn
from registry.values.catalog import FAIL_OPEN_KEY, Check, Locality, Service, Weights
from registry.values.overrides import DRAIN_PREFIX, Override, Target, as_registered
from support.agents.state import Replica, newest_replica
from support.inputs.releases import release_of

WEB, FIRST = Target("web"), Target("web", "web-a1")
DRAIN = Check(node="a1", check_id=DRAIN_PREFIX + "web-a1", status="passing")
EVERYTHING: Any = {
    "drained": True,
    "weight": 0,
    "meta": {"k": "new", "more": "1"},
    "add_tags": ("new",),
    "remove_tags": ("V1",),
}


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


def put(replica: Replica, target: Target, *, force: bool = True, **fields: Any) -> Any:
    return replica.apply(SetOverride(override=Override(target=target, **fields), force=force))


def drained(replica: Replica) -> str:
    return " ".join(each.service_id for each in replica.ask(ChecksInState(state="critical")))


def first(replica: Replica) -> Service:
    found = get_service(replica.machine.reader, "a1", "web-a1")
    assert found
    return found


def values(service: Service) -> tuple[object, ...]:
    return service.tags, service.meta, service.weights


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
    assert put(replica, target, drained=True).drained == len(ids.split())
    assert drained(replica) == ids
    replica.apply_all([Deregister(node=each.node) for each in FLEET])
    assert not drained(replica)
    replica.apply_all(FLEET)
    assert drained(replica) == ids
    checks = replica.ask(ChecksInState(state="critical"))
    assert all(history_of(replica.machine.reader, each) for each in checks)
    put(replica, target)
    assert not drained(replica)


@pytest.mark.parametrize(
    "command",
    [
        instance("a1"),
        Deregister(node="a1", check_id=DRAIN.check_id.upper()),
        replace(instance("a1", "db"), checks=(replace(DRAIN, service_id="db-a1"),)),
        Txn(operations=(CheckOperation(verb="delete", check=DRAIN),)),
        Txn(operations=(CheckOperation(verb="set", check=DRAIN),)),
        SetOverride(override=Override(target=FIRST, **EVERYTHING)),
    ],
)
def test_other_writes_lift_nothing_and_raise_no_index(replica: Replica, command: Command) -> None:
    put(replica, FIRST, **EVERYTHING)
    queries = ServiceHealth(name="web"), ReadOverrides(), ReadTimeline()
    before = [each.run(replica.machine.reader) for each in queries]
    replica.apply(command)
    assert [each.run(replica.machine.reader) for each in queries] == before


def test_the_more_specific_wins_and_removal_restores_the_last_registration(
    replica: Replica,
) -> None:
    put(replica, FIRST, weight=7, add_tags=("v1",), meta={"k": "own"})
    put(replica, WEB, **EVERYTHING)
    meta = {"k": "own", "more": "1", "weight": "7"}
    assert values(first(replica)) == (("v1", "new"), meta, Weights(7, 1))
    replica.apply(instance("a1", tags=("new",), meta=None, weights=Weights(7, 1)))
    assert put(replica, FIRST).drained == 1
    put(replica, WEB)
    assert values(first(replica)) == (("new",), None, Weights(7, 1))


def test_what_was_read_from_an_override_is_not_registered(replica: Replica) -> None:
    put(replica, FIRST, **EVERYTHING)
    replica.apply(replace(instance("a1"), service=replace(first(replica), tags=("new", "x"))))
    assert values(as_registered(first(replica))) == (("x", "v1"), {"k": "old"}, Weights())
    replica.apply(instance("a1", tags=first(replica).tags, enable_tag_override=True))
    assert as_registered(first(replica)).tags == ("x", "v1")


def test_a_registration_cannot_forge_an_override(replica: Replica) -> None:
    put(replica, FIRST, drained=True)
    other = newest_replica()
    other.apply(instance("a1", overridden=first(replica).overridden))
    assert first(other).overridden is None


def test_an_instance_follows_its_zone_and_its_name(replica: Replica) -> None:
    put(replica, Target("web", zone="b"), drained=True)
    replica.apply(Register(node="a1", address="10.0.0.1", locality=Locality(zone="b")))
    replica.apply(instance("b1", locality=Locality(zone="c")))
    assert drained(replica) == "web-a1"
    replica.apply(replace(instance("a1", "shop", id="web-a1"), skip_node_update=True))
    assert not drained(replica)


@pytest.mark.parametrize("fields", [{"drained": True}, {"weight": 0}])
@pytest.mark.parametrize(
    ("status", "names"),
    [("passing", ("db",)), ("warning", ("db", "web")), ("critical", ("db", "web"))],
)
def test_the_last_healthy_instance_needs_force(
    replica: Replica, fields: Any, status: str, names: object
) -> None:
    replica.apply_all([instance("b1", status=status), instance("a1", "dead", "critical")])
    assert put(replica, Target(zone="a"), force=False, **fields).endangered == names
    assert (replica.ask(ReadOverrides()), first(replica).overridden) == ([], None)


def test_so_does_the_last_that_fails_open(replica: Replica) -> None:
    for node in ("a1", "a2", "b1"):
        replica.apply(instance(node, status="critical", meta={FAIL_OPEN_KEY: "50%"}))
    assert put(replica, FIRST, force=False, drained=True).written
    assert put(replica, WEB, force=False, drained=True).endangered == ("web",)


def test_earlier_overrides_count_for_that(replica: Replica) -> None:
    assert put(replica, Target(zone="b"), force=False, weight=0).written
    assert put(replica, FIRST, force=False, drained=True).written
    assert put(replica, Target(node="a2"), force=False, drained=True).endangered == ("web",)


def test_a_drain_is_no_failure(replica: Replica) -> None:
    replica.apply(SessionCreate(node="a1", node_checks=("web",)))
    put(replica, WEB, drained=True, meta={FAIL_OPEN_KEY: "100%"})
    assert replica.ask(SessionList())
    assert not replica.ask(ServiceHealth(name="web", passing_only=True))
    failed = Check(check_id="new", service_id="web-a1", service_name="web")
    assert withdrawal(replica.machine.reader, "a1", WithdrawCall(check=failed))


@pytest.mark.parametrize("fields", [{"drained": True}, {"weight": 0}])
def test_an_instance_without_traffic_is_no_evidence(replica: Replica, fields: Any) -> None:
    def evidence() -> list[tuple[bool, int]]:
        return [(each.is_ready, each.failures) for each in TRIALS.scan(replica.machine.reader)]

    replica.apply(release_of({"web": {"a": 1}}, terms=Terms(steps=("1", "all"))))
    taken = Instance(app="web", node="a1", id="web-a1", service="web")
    replica.apply(AdvanceRollout(number=1, step=0, phase=STARTING, taken=(taken,)))
    assert evidence() == [(True, 0)]
    put(replica, FIRST, **fields)
    assert evidence() == [(False, 0)]
    replica.apply_all([Deregister(node="a1"), instance("a1")])
    assert evidence() == [(False, 0)]
    assert health_by_place(replica.machine.reader, "web")["a1", "web-a1"] == "maintenance"


def test_a_snapshot_has_overrides_and_their_expiry(replica: Replica) -> None:
    registered = values(first(replica))
    for ttl_ms in (10, 20):
        put(replica, FIRST, **EVERYTHING, expires_ms=replica.now_ms + ttl_ms)
    restored = newest_replica()
    restored.restore(replica.dump())
    for ids in ("web-a1", ""):
        restored.now_ms += 10
        restored.apply(ExpireOverride())
        assert drained(restored) == ids
    assert values(first(restored)) == registered


@pytest.mark.parametrize("target", [WEB, Target(node="a1"), Target(zone="a")], ids=str)
def test_each_change_is_one_entry_of_the_timeline(replica: Replica, target: Target) -> None:
    query = ReadTimeline(service="web", after=(replica.index, 99))
    put(replica, target, drained=True)
    put(replica, target, weight=2)
    put(replica, target, weight=3, expires_ms=replica.now_ms + 1)
    replica.now_ms += 1
    replica.apply(ExpireOverride())
    actions = [each.action for each in replica.ask(query).entries]
    assert actions == ["drained", "undrained", "set", "expired"]


def test_a_full_service_loses_only_ids_that_have_gone(
    replica: Replica, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage, "GROUP_MAX", 2)
    for target in (FIRST, Target("web", "gone"), Target("web", zone="z"), Target("db")):
        assert put(replica, target, weight=2).written
    assert "remove some" in put(replica, WEB, weight=2).reason
    assert put(replica, FIRST, weight=3).written
    targets = [each.override.target for each in replica.ask(ReadOverrides(service="web"))]
    assert targets == [FIRST, Target("web", zone="z")]


def test_the_drains_of_programs_do_not_push_out_that_of_an_operator(
    replica: Replica, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage, "GROUP_MAX", 2)
    for name, label in {"broken": "", "first": "job", "second": "job"}.items():
        put(replica, Target("web", name), drained=True, drain_label=label)
    left = [each.override.target.service_id for each in replica.ask(ReadOverrides())]
    assert left == ["broken", "second"]
