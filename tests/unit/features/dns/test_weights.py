"""The share of traffic that each address gets from A and AAAA answers. The seeds are fixed."""

from collections import Counter, defaultdict

import pytest

from registry.features.queries.definitions import PreparedQuery, ServiceQuery
from registry.features.queries.state import CreateQuery
from registry.state.catalog.commands import Register
from registry.values.catalog import Check, Service, Weights
from support.agents.dns_core import DnsCore

WEB = "web.service.consul"
QUERY = "web.query.consul"
A = "10.0.0.1"
B = "10.0.0.2"
C = "10.0.0.3"


def core_with(*instances: tuple[str, int], query: ServiceQuery | None = None) -> DnsCore:
    """An instance with the weight 0 has it because of a warning."""
    core = DnsCore()
    for number, (address, weight) in enumerate(instances, start=1):
        service = Service(id="web", name="web", weights=Weights(weight or 1, 0))
        check = Check(check_id="c", name="c", status="passing" if weight else "warning")
        core.replica.apply(
            Register(node=f"n{number}", address=address, service=service, checks=(check,))
        )
    stored = PreparedQuery(
        id="00000000-0000-0000-0000-000000000001",
        name="web",
        service=query or ServiceQuery(service="web"),
    )
    core.replica.apply(CreateQuery(query=stored))
    return core


def answers(core: DnsCore, name: str = WEB, rdtype: str = "A", count: int = 10) -> list[list[str]]:
    found = []
    for seed in range(count):
        core.seed = seed
        found.append([line.split()[-1] for line in core.answer(name, rdtype)])
    return found


@pytest.mark.parametrize(
    ("weights", "name", "rdtype", "limit"),
    [
        pytest.param({A: 1, B: 1000}, WEB, "A", 0, id="1000-and-1"),
        pytest.param({A: 1, B: 6, C: 3}, WEB, "A", 0, id="three"),
        pytest.param({A: 1, B: 6, C: 3}, WEB, "A", 1, id="limit"),
        pytest.param({"fd00::1": 1, "fd00::2": 4}, QUERY, "AAAA", 0, id="query"),
        pytest.param({"a.example.": 1, "b.example.": 4}, WEB, "A", 0, id="host-names"),
    ],
)
def test_clients_that_take_the_first_or_use_all_follow_the_weights(
    weights: dict[str, int], name: str, rdtype: str, limit: int
) -> None:
    core = core_with(*weights.items()).configured(a_record_limit=limit)
    found = answers(core, name, rdtype, 300)
    first = Counter(each[0] for each in found)
    spread = defaultdict[str, float](float)
    for each in found:
        assert len(each) <= (limit or len(weights))
        for address in each:
            spread[address] += 1 / len(each)
    for address, weight in weights.items():
        share = pytest.approx(weight / sum(weights.values()), abs=0.06)
        assert (first[address] / len(found), spread[address] / len(found)) == (share, share)


@pytest.mark.parametrize(
    ("instances", "expected"),
    [
        pytest.param([(A, 5), (A, 5), (A, 1), (B, 5)], [A, B], id="shared-address"),
        pytest.param([(A, 1), (B, 0)], [A], id="warning"),
        pytest.param([(A, 0), (B, 0)], [A, B], id="only-warnings"),
        pytest.param([(A, 1), ("fd00::1", 1000)], [A], id="other-family"),
    ],
)
def test_every_answer_has(instances: list[tuple[str, int]], expected: list[str]) -> None:
    assert all(sorted(each) == expected for each in answers(core_with(*instances)))


def test_srv_answers_and_sorted_queries_stay_whole() -> None:
    core = core_with((A, 1), (B, 1000), query=ServiceQuery(service="web", near="_agent"))
    assert all(len(each) == 2 for each in answers(core, rdtype="SRV"))
    assert all(each == [A, B] for each in answers(core, QUERY))
