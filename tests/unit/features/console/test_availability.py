"""The availability of a service is the time in which it had a healthy instance."""

import random
from unittest.mock import patch

import pytest

from registry.acl.permissions import Permissions
from registry.acl.rules import parse_rules
from registry.features.console.state import availability
from registry.features.console.state.health import ServiceStates
from registry.features.steering.state import EndDrain, SetDrain
from registry.state.base import Command, Transaction
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.history import HOUR_MS, START_MS_MAX
from registry.state.machine import SCHEMA
from registry.values.catalog import Check, Service
from registry.values.steering import Target
from support.agents.state import Replica, RowCounter, newest_replica
from support.invariants import assert_state

MINUTE = 60_000
STATUSES = {"+": "passing", "!": "warning", "-": "critical"}


def change(node: int, sign: str, name: str = "web") -> Command:
    """Give the instance on a node a status, or remove it if the sign is a space."""
    if sign == " ":
        return Deregister(node=f"n{node}")
    check = Check(check_id="c", service_id="s", status=STATUSES[sign], output="said")
    service = Service(id="s", name=name)
    return Register(node=f"n{node}", address="10.0.0.1", service=service, checks=(check,))


def shares(replica: Replica) -> dict[str, float | None]:
    services = replica.ask(ServiceStates(now_ms=replica.now_ms))
    return {each.name.lower(): each.availability for each in services}


@pytest.mark.parametrize(
    ("minutes", "share"),
    [
        (["+--+++", "+++--+"], 1),  # they fail by turns
        (["+--+++", "++---+"], 5 / 6),
        (["+!---!++++-", "+------+++-"], 7 / 11),
        (["--++"], 1),  # it starts
        (["------++"], 1 / 4),  # too slowly
        (["+--+", "   +"], 1 / 2),  # scaled out
        (["+--+", "+++ "], 1),  # scaled in
        (["+-  ", "   +"], 1 / 2),  # replaced after a gap
        (["++--", " +--"], 1 / 2),
        (["+-" * 90], 1 / 2),  # more changes than a history keeps
    ],
)
def test_examples(minutes: list[str], share: float) -> None:
    replica = newest_replica()
    for signs in zip(*minutes, strict=True):
        replica.apply_all([change(node, sign) for node, sign in enumerate(signs)])
        replica.now_ms += MINUTE
    assert shares(replica) == {"web": pytest.approx(share)}


def random_command(rng: random.Random) -> Command:
    pick = rng.choice
    node = pick("aAb")
    service_id = pick("sSt")
    name = pick(("web", "Web", "db"))
    check_id = pick(("c", "C", "serfHealth", "_node_maintenance", "_service_maintenance:s"))
    status = pick(list(STATUSES.values()))
    checks = (Check(check_id=check_id, service_id=pick(("", service_id)), status=status),)
    service = Service(id=service_id, name=name)
    target = pick((Target("db"), Target("web", "s")))
    return pick(
        (
            Register(node=node, address="10.0.0.1", service=service),
            Register(node=node, address="10.0.0.1", service=service, checks=checks),
            Register(node=node, address="10.0.0.1", checks=checks),
            Deregister(node=node, check_id=check_id),
            Deregister(node=node, service_id=pick(("", service_id))),
            SetDrain(target=target, force=True) if rng.random() < 0.4 else EndDrain(target=target),
        )
    )


@pytest.mark.parametrize("seed", range(8))
def test_it_agrees_with_looking_each_minute(seed: int) -> None:
    replica = newest_replica()
    rng = random.Random(seed)
    seen = dict[str, list[bool]]()
    for _ in range(200):
        replica.apply(random_command(rng))
        replica.now_ms += MINUTE
        now = {it.name.lower(): it for it in replica.ask(ServiceStates(now_ms=replica.now_ms))}
        for name in {*seen, *now}:
            minutes = seen.setdefault(name, [])
            is_up = name in now and now[name].healthy > 0
            if is_up and not any(minutes) and len(minutes) * MINUTE <= START_MS_MAX:
                minutes.clear()
            minutes.append(is_up)
            if name in now:
                assert now[name].availability == pytest.approx(sum(minutes) / len(minutes))
    assert_state(replica.machine.reader)
    other = Replica()
    other.machine.apply(replica.log)
    assert other.checksum() == replica.checksum()


def imported(signs: str) -> Replica:
    """Instances without a history, as a snapshot of Consul brings them."""
    replica = Replica()
    with patch.object(SCHEMA, "listeners", ()):
        replica.apply_all([change(node, sign) for node, sign in enumerate(signs)])
    return replica


def test_instances_without_a_history_count_from_the_first_change_on() -> None:
    replica = imported("+" + "-" * 98 + "+")
    assert shares(replica) == {"web": None}
    for node, share in (0, 1), (99, 1 / 2):
        replica.apply(change(node, "-"))
        replica.now_ms += MINUTE
        assert shares(replica) == {"web": share}


def test_the_cost_of_a_change_does_not_grow_with_the_service() -> None:
    replica = imported("+" * 300)
    for command in (*(change(node, "-") for node in range(300)), change(7, "+"), change(7, "-")):
        reader = RowCounter(replica.machine.reader)
        command.apply(tx := Transaction(reader, replica.index + 1, replica.now_ms))
        availability.after_command.run(tx)
        assert reader.rows < 100
        replica.apply(command)


def test_only_the_last_removed_services_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(availability, "REMOVALS_MAX", 3)
    replica = newest_replica()
    replica.apply_all([change(0, "+", name) for name in "abcdeda"])  # each replaces the last
    replica.now_ms += MINUTE
    replica.apply_all([change(0, "+", "f"), change(1, "+", "c"), change(2, "+", "d")])
    assert shares(replica) == {"c": 1, "d": 0, "f": 1}
    replica.now_ms += 25 * HOUR_MS
    replica.apply(change(3, "+", "a"))
    assert shares(replica)["a"] == 1


@pytest.mark.parametrize(("prefix", "share"), [("", 1), ("n0", None)])
def test_it_tells_nothing_about_hidden_nodes(prefix: str, share: float | None) -> None:
    replica = newest_replica()
    replica.apply_all([change(0, "-"), change(1, "+")])
    rules = f'service "web" {{ policy = "read" }} node_prefix "{prefix}" {{ policy = "read" }}'
    query = ServiceStates(now_ms=replica.now_ms + MINUTE)
    _, (web,) = query.run_as(Permissions(parse_rules(rules, "p")), replica.machine.reader)
    assert web.availability == share
