"""Which instances a client in a zone gets."""

import pytest

from registry.values.catalog import Check, InstanceHealth, Locality, Node, Service, Weights
from registry.values.health.traffic import locality_of, preferred

PLACES = {
    "a": Locality("eu", "a"),
    "b": Locality("eu", "b"),
    "u": Locality("us", "a"),
    "n": None,
}
#: `!` fails open, and `_` has the weight 0 because of its warning.
STATUSES = {"-": "critical", "!": "critical", "~": "warning", "_": "warning"}


def instance(word: str, share: str) -> InstanceHealth:
    place = word[0]
    state = word[1:]
    weights = Weights(1, int(state != "_"))
    meta = {"registry-prefer-zone": share} if share else None
    return InstanceHealth(
        Node(node="n", locality=PLACES[place]),
        Service(id=word, weights=weights, meta=meta),
        [Check(status=STATUSES.get(state, "passing"))],
        fails_open=state == "!",
    )


@pytest.mark.parametrize(
    ("fleet", "share", "client", "expected"),
    [
        pytest.param("a b u n", "50%", "eu/a", "a", id="own-zone"),
        pytest.param("a b u n", "50%", "EU/A", "a", id="any-case"),
        pytest.param("a b- u- n", "", "eu/a", "a n", id="not-asked"),
        pytest.param("a b", "yes", "eu/a", "a b", id="invalid-share"),
        pytest.param("a b n", "50%", "/", "a b n", id="client-nowhere"),
        pytest.param("a a- b", "50%", "eu/a", "a", id="at-the-share"),
        pytest.param("a a- b u", "51%", "eu/a", "a b", id="below-the-share"),
        pytest.param("a a- a- b- u n", "50%", "eu/a", "a u n", id="region-below-too"),
        pytest.param("a a- a- b", "0%", "eu/a", "a", id="to-the-last"),
        pytest.param("a- b u", "0%", "eu/a", "b", id="after-the-last"),
        pytest.param("b u", "50%", "eu/a", "b", id="empty-zone"),
        pytest.param("a b u n", "50%", "eu/", "a b", id="only-a-region"),
        pytest.param("a b- u", "50%", "/b", "a", id="region-of-the-zone"),
        pytest.param("a~ b", "50%", "eu/a", "a~", id="warning"),
        pytest.param("a_ b", "50%", "eu/a", "a_ b", id="warning-without-weight"),
        pytest.param("a! b! u", "50%", "eu/a", "a! b! u", id="failing-open-is-not-healthy"),
    ],
)
def test_preferred(fleet: str, share: str, client: str, expected: str) -> None:
    rows = [instance(word, share) for word in fleet.split()]
    found = preferred(rows, Locality(*client.split("/")))
    assert [each.service.id for each in found] == expected.split()


def test_the_highest_share_counts_for_all_instances() -> None:
    a = instance("a", "0%")
    down = instance("a-", "")
    b = instance("b", "60%")
    far = instance("u", "")
    assert preferred([a, down, b, far], Locality("eu", "a")) == [a, b]


@pytest.mark.parametrize(
    ("service", "expected"),
    [
        (Service(), Locality("eu", "a")),
        (Service(meta={"zone": "b"}), Locality("eu", "b")),
        (Service(meta={"zone": "b"}, locality=Locality(zone="c")), Locality("eu", "c")),
        (Service(locality=Locality("eu")), Locality("eu", "a")),
        (Service(locality=Locality("us")), Locality("us")),
    ],
)
def test_the_node_completes_a_locality(service: Service, expected: Locality) -> None:
    node = Node(node="n", locality=Locality("eu"), meta={"zone": "a"})
    assert locality_of(node, service) == expected
