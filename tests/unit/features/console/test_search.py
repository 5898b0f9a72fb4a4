"""The searches find names and addresses, and only those that the token may read."""

import pytest

from registry.acl.permissions import NO_PERMISSIONS, Permissions
from registry.acl.rules import parse_rules
from registry.features.console.state.search import (
    KEYS_MAX,
    PLACES_MAX,
    CatalogSearch,
    FoundKeys,
    FoundPlaces,
    KvSearch,
)
from registry.state.catalog.commands import Register
from registry.state.kv import KvSet
from registry.values.catalog import Service
from support.agents.state import Replica, RowCounter

PAY = "app/pay-1"
CART = "app/Cart-1"
DB = "db/pg"


@pytest.fixture
def replica() -> Replica:
    pay = Service(id="pay-1", name="pay", port=8080, tags=("blue",))
    cart = Service(id="Cart-1", name="cart", address="cart.example.com", port=443)
    pg = Service(id="pg", name="db", address="2001:db8::5", port=5432)
    replica = Replica()
    replica.apply_all(
        [
            Register(node="app", address="10.0.0.12", service=pay),
            Register(node="app", address="10.0.0.12", service=cart),
            Register(node="db", address="10.0.0.1", service=pg),
            *(KvSet(key=key, value=b"a value") for key in (b"a/Web", b"web/port", b"\xffweb")),
        ]
    )
    return replica


def names(found: FoundPlaces) -> list[str]:
    return ["/".join(filter(None, (each.node, each.service_id))) for each in found.places]


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("wEb", (b"a/Web", b"web/port", b"\xffweb")),
        ("b/p", (b"web/port",)),
        ("value", ()),
        ("", ()),
    ],
)
def test_a_key_is_found_by_a_part_of_its_name(
    replica: Replica, text: str, wanted: tuple[bytes, ...]
) -> None:
    assert replica.ask(KvSearch(text=text)) == FoundKeys(wanted, more=False)


@pytest.mark.parametrize("count", [KEYS_MAX, KEYS_MAX + 1])
def test_the_keys_are_limited_and_hidden_keys_do_not_count(replica: Replica, count: int) -> None:
    keys = [b"own/web-%03d" % number for number in range(count)]
    replica.apply_all([KvSet(key=key) for key in keys])
    permissions = Permissions(parse_rules('key_prefix "own/" { policy = "read" }'))
    _, found = KvSearch(text="web").run_as(permissions, replica.machine.reader)
    assert found == FoundKeys(tuple(keys[:KEYS_MAX]), more=count > KEYS_MAX)


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("PAY-1", [PAY]),
        ("cart-", [CART]),
        ("10.0.0.12", ["app", PAY]),
        ("10.0.0.1", ["db", "app", PAY]),
        ("10.0.0.12:8080", [PAY]),
        ("10.0.0.12:9100", []),
        ("cart.example.com", [CART]),
        ("2001:DB8::5", [DB]),
        ("[2001:db8::5]:5432", [DB]),
        ("blue", []),
        ("", []),
    ],
)
def test_a_place_is_found_by_its_id_or_address(
    replica: Replica, text: str, wanted: list[str]
) -> None:
    assert names(replica.ask(CatalogSearch(text=text))) == wanted


@pytest.mark.parametrize(
    ("rules", "wanted"),
    [
        ('node "app" { policy = "read" } service "pay" { policy = "read" }', ["app", PAY]),
        ('node "app" { policy = "read" } service "db" { policy = "read" }', ["app"]),
        ('service_prefix "" { policy = "read" }', []),
    ],
)
def test_an_instance_needs_the_rights_to_its_node_and_service(
    replica: Replica, rules: str, wanted: list[str]
) -> None:
    permissions = Permissions(parse_rules(rules))
    _, found = CatalogSearch(text="1").run_as(permissions, replica.machine.reader)
    assert names(found) == wanted


def test_an_exact_match_comes_before_many_others(replica: Replica) -> None:
    for number in range(2 * PLACES_MAX):
        replica.apply(Register(node="a", address="a", service=Service(name=f"pg-{number}")))
    found = replica.ask(CatalogSearch(text="pg"))
    assert (names(found)[0], len(found.places), found.more) == (DB, PLACES_MAX, True)


@pytest.mark.parametrize("kind", [KvSearch, CatalogSearch])
def test_a_search_without_permissions_scans_nothing(
    replica: Replica, kind: type[KvSearch | CatalogSearch]
) -> None:
    idle = RowCounter(replica.machine.reader)
    reader = RowCounter(replica.machine.reader)
    kind(text="").run(idle)
    kind(text="p").run_as(NO_PERMISSIONS, reader)
    assert reader.rows == idle.rows
