"""Which instances `?passing` returns for a service that fails open."""

import pytest

from registry.acl.permissions import Permissions
from registry.acl.rules import parse_rules
from registry.features.queries.definitions import Failover, PreparedQuery, ServiceQuery
from registry.features.queries.state import run_query
from registry.state.base import Refused
from registry.state.catalog.commands import Register
from registry.state.catalog.health import AllHealth, ServiceHealth
from registry.values.catalog import Check, Service
from support.access.guarded import rules
from support.agents.state import Replica

#: The check and its status, by the letter of an event.
EVENTS = {
    "+": ("own", "passing"),
    "~": ("own", "warning"),
    "-": ("own", "critical"),
    "?": ("own", "critical"),  # it has not run yet
    "M": ("_node_maintenance", "critical"),
    "X": ("serfHealth", "critical"),
}


def registration(node: str, event: str, share: str) -> Register:
    check_id, status = EVENTS[event]
    owner = "web" if check_id == "own" else ""
    meta = {"registry-fail-open": share} if share else None
    output = "" if event == "?" else "result"
    check = Check(check_id=check_id, name=check_id, status=status, service_id=owner, output=output)
    return Register(
        node=node,
        address="10.0.0.1",
        service=Service(id="web", name="web", tags=(node,), meta=meta),
        checks=(check,),
    )


def after(story: str, share: str = "50%") -> Replica:
    """Each word is an event and its nodes, 10 s after the last. A comma is an hour."""
    replica = Replica()
    for event, *nodes in story.split():
        replica.now_ms += 3_600_000 if event == "," else 10_000
        for node in nodes:
            replica.apply(registration(node, event, share))
    return replica


def passing(replica: Replica, *tags: str) -> str:
    """The nodes, in upper case if they are marked."""
    query = ServiceHealth(name="web", passing_only=True, tags=tags or None)
    _, rows = query.run(replica.machine.reader)
    return "".join(row.node.node.upper() if row.fails_open else row.node.node for row in rows)


@pytest.mark.parametrize(
    ("story", "share", "expected"),
    [
        pytest.param("+abcd -abcd", "", "", id="off by default"),
        pytest.param("+abcd -abcd", "0%", "", id="turned off"),
        pytest.param("+abcd -ab", "50%", "cd", id="at the share"),
        pytest.param("+abcd -a -b -c", "50%", "ABCd", id="below the share"),
        pytest.param("+abcd -a -b -c", "1%", "d", id="one is enough"),
        pytest.param("+abcd -a -b -c -d", "1%", "ABCD", id="none is left"),
        pytest.param("+abcd -abcd , +ab", "50%", "ab", id="enough have recovered"),
        pytest.param("+abcd -a , -bcd", "50%", "BCD", id="an earlier failure"),
        pytest.param("+abcd -abcd , +a -a", "50%", "ABCD", id="one flaps in the outage"),
        pytest.param("+a -bcd", "50%", "a", id="a deployment that never starts"),
        pytest.param("-abcd Ma Xb ?e", "50%", "CD", id="the history was lost"),
        pytest.param("+a -abcd", "50%", "A", id="one is known to have worked"),
        pytest.param("+abcd Mab -cd", "50%", "CD", id="maintenance"),
        pytest.param("+abcd -abcd Xa", "50%", "BCD", id="a node fails in the outage"),
        pytest.param("+abcd Xabc", "50%", "d", id="lost nodes"),
        pytest.param("+abcd -a ~bcd", "50%", "BCD", id="warnings come first"),
        pytest.param("+abcd ~a", "50%", "bcd", id="one warning"),
    ],
)
def test_last_good_instances(story: str, share: str, expected: str) -> None:
    assert passing(after(story, share)) == expected


def test_the_share_is_that_of_the_whole_service() -> None:
    assert passing(after("+abcd -a"), "a") == ""
    assert passing(after("+abcd -abc"), "a") == "A"


def test_an_instance_that_does_not_ask_stays_out() -> None:
    replica = after("+abc -abc")
    replica.apply(registration("a", "-", ""))
    assert passing(replica) == "BC"


def test_the_list_of_all_instances_has_the_marks() -> None:
    _, rows = AllHealth().run(after("+abc -ab").machine.reader)
    assert [row.fails_open for row in rows] == [True, True, False]


@pytest.mark.parametrize(("failover", "count"), [(Failover(), 2), (Failover(nearest_n=1), 0)])
def test_a_prepared_query_prefers_its_failover(failover: Failover, count: int) -> None:
    wanted = ServiceQuery(service="web", failover=failover)
    found = run_query(after("+ab -ab").machine.reader, PreparedQuery(service=wanted), connect=False)
    assert len(found.instances) == count


@pytest.mark.parametrize("share", ["true", "0.5", "101%", "50"])
def test_an_invalid_share_is_refused(share: str) -> None:
    refused = after("").apply(registration("a", "+", share))
    assert isinstance(refused, Refused)
    assert 'such as "50%"' in refused.reason


@pytest.mark.parametrize(("story", "count"), [("+abc -a", 0), ("+abc -ab", 1)])
def test_hidden_instances_count_for_the_share(story: str, count: int) -> None:
    reader = after(story).machine.reader
    permissions = Permissions(parse_rules(rules(node="=a:read", service="web:read")))
    query = ServiceHealth(name="web", passing_only=True)
    for _, rows in (
        query.run_as(permissions, reader),
        AllHealth(passing_only=True).run_as(permissions, reader),
    ):
        assert [row.node.node for row in rows] == ["a"] * count
