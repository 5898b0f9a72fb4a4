"""The search of the catalog finds what an alert names, and only what the token may read."""

from __future__ import annotations

import pytest

from registry.acl.permissions import NO_PERMISSIONS, Permissions
from registry.acl.rules import parse_rules
from registry.features.console.state import catalog_search
from registry.features.console.state.catalog_search import CatalogSearch, Places
from registry.state.catalog.commands import Register
from registry.values.catalog import Check, Service, ServiceAddress, ServicePort
from support.agents.state import Replica, RowCounter

NODE_ID = "7f3a9c10-1b2c-4d5e-8f90-a1b2c3d4e5f6"
PAY, DB, CART = "App-1/pay-1", "db-1/pg", "App-1/cart-1"


@pytest.fixture(scope="module")
def replica() -> Replica:
    app = {
        "node": "App-1",
        "id": NODE_ID,
        "address": "10.0.0.1",
        "tagged_addresses": {"wan": "198.51.100.7"},
        "node_meta": {"rack": "R7"},
    }
    pay = Service(id="pay-1", name="pay", port=8080, tags=("Blue",), meta={"owner": "Équipe"})
    cart = Service(
        id="cart-1",
        name="cart",
        address="cart.example.com",
        port=443,
        ports=(ServicePort("web", 443, default=True), ServicePort("admin", 9000)),
        tagged_addresses={"wan": ServiceAddress("203.0.113.9", 8443)},
    )
    pg = Service(id="pg", name="db", address="2001:db8::5", port=5432, tags=("pay-1-store",))
    alive = Check(check_id="Ready:HTTP", service_id="pay-1", status="passing")
    commands = [
        Register(**app, service=pay, checks=(alive, Check(check_id="disk", status="passing"))),
        Register(**app, service=cart),
        Register(node="db-1", address="10.0.0.12", service=pg, checks=(Check(check_id="disk"),)),
    ]
    replica = Replica()
    replica.apply_all(commands)
    return replica


def names(found: Places) -> list[str]:
    return [
        "/".join(filter(None, (each.node, each.service_id))) or f"{each.service} {each.value}"
        for each in found.places
    ]


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("PAY-1", [PAY, DB]),
        (' "cart-1", ', [CART]),
        ("ready:http", [PAY]),
        ("disk", ["db-1", "App-1"]),
        (NODE_ID.upper(), ["App-1"]),
        (NODE_ID[:8], ["App-1"]),
        ("10.0.0.1", ["App-1", PAY, "db-1"]),
        ("10.0.0.1:8080", [PAY, "App-1"]),
        ("10.0.0.1:9100", ["App-1"]),
        ('instance="10.0.0.1:8080"', [PAY, "App-1"]),
        ("http://user:word@10.0.0.1:8080/health?full=1", [PAY, "App-1"]),
        ("198.51.100.7:8080", [PAY, "App-1"]),
        ("203.0.113.9:8443", [CART]),
        ("[2001:db8::5]:5432", [DB]),
        ("2001:DB8:0:0:0:0:0:5", [DB]),
        ("https://cart.example.com/", [CART]),
        ("cart.example.com:9000", [CART]),
        ("cart.example.com:9100", [CART]),
        ("app-1:8080", [PAY, "App-1"]),
        ("app-1.fra.example.com:9100", ["App-1"]),
        ("db-1.node.dc1.consul.", ["db-1"]),
        ("pay.service.consul", ["pay "]),
        ("http://blue.pay.service.dc1.example:8080/", ["pay blue"]),
        ("_pay._tcp.service.consul", ["pay "]),
        ("none.service.consul", []),
        ("blue", [PAY]),
        ("r7", ["App-1"]),
        ('rack="r7"', ["App-1"]),
        ("owner=r7", []),
        ("OWNER=équipe", [PAY]),
        ("passing", []),
        *((odd, []) for odd in ("", "=", "[::", "http://", "a:99999", "\0", "\ud800", "...")),
    ],
    ids=ascii,
)
def test_what_a_text_finds(replica: Replica, text: str, wanted: list[str]) -> None:
    assert names(CatalogSearch(text=text).run(replica.machine.reader)[1]) == wanted


@pytest.mark.parametrize(
    ("rules", "wanted"),
    [
        (
            'node "App-1" { policy = "read" } service "pay" { policy = "read" }',
            {"App-1", PAY, "pay "},
        ),
        ('node "App-1" { policy = "read" } service "db" { policy = "read" }', {"App-1"}),
        ('service_prefix "" { policy = "read" }', set()),
    ],
)
def test_an_instance_needs_the_rights_to_its_node_and_service(
    replica: Replica, rules: str, wanted: set[str]
) -> None:
    permissions, found = Permissions(parse_rules(rules, "p")), set()
    for text in ("10.0.0.1", "pay-1", "ready:http", "disk", "pay.service.consul", "cart"):
        query = CatalogSearch(text=text, limit=len(wanted))
        _, places = query.run_as(permissions, replica.machine.reader)
        assert not places.more, "hidden matches must not count"
        found.update(names(places))
    assert found == wanted


@pytest.mark.parametrize("tag", ["a-web", "web"])
def test_the_best_of_many_matches_come_first(tag: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catalog_search, "PLACES_MAX", 5)
    replica = Replica()
    replica.apply_all(
        [
            Register(node=node, address="10.0.0.1", service=service, checks=checks)
            for node, service, checks in (
                *(("a", Service(name=f"s{at}", tags=(tag,)), ()) for at in range(20)),
                ("b", Service(name="tagged", tags=("WEB",)), ()),
                ("c", Service(name="at", address="Web"), ()),
                ("d", Service(name="Web"), ()),
                ("e", None, (Check(check_id="WEB"),)),
            )
        ]
    )
    found = replica.ask(CatalogSearch(text="web", limit=10**6))
    assert names(found)[:4] == ["d/Web", "e", "c/at", "a/s0" if tag == "web" else "b/tagged"]
    assert (len(found.places), found.more) == (5, True)


def test_a_search_without_permissions_scans_nothing(replica: Replica) -> None:
    idle, reader = RowCounter(replica.machine.reader), RowCounter(replica.machine.reader)
    CatalogSearch(text="").run(idle)
    assert CatalogSearch(text="pay").run_as(NO_PERMISSIONS, reader)[1].places == ()
    assert reader.rows == idle.rows
