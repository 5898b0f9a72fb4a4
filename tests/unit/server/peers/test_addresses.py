"""Server addresses: gossip counts more than the configuration. Two servers may claim one id."""

import pytest

from registry.raft.messages import Configuration
from registry.raft.messages import Peer as RaftServer
from registry.server.peers.addresses import AddressBook
from registry.values.members import Member, MemberStatus
from support.gossip.pool import DATACENTER, client_member, server_id, server_member

FAILED = MemberStatus.FAILED
LEFT = MemberStatus.LEFT
REAPED = MemberStatus.REAPED

A = server_id("a")
AT_1 = "10.0.0.1:8300"
AT_2 = "10.0.0.2:8300"
AT_3 = "10.0.0.3:8300"


def a_at(host: int, status: MemberStatus = MemberStatus.ALIVE, name: str = "a") -> Member:
    """A member with the id of server a."""
    return server_member(name, status, address=f"10.0.0.{host}", id=A)


@pytest.mark.parametrize(
    ("configured", "events", "expected"),
    [
        pytest.param("", [], "", id="unknown"),
        pytest.param(AT_1, [], AT_1, id="only-configured"),
        pytest.param(AT_1, [a_at(2)], AT_2, id="gossip-knows-better"),
        pytest.param(AT_1, [a_at(2), a_at(3)], AT_3, id="moved-again"),
        pytest.param(AT_1, [a_at(2), a_at(2, FAILED)], AT_2, id="failed-where-it-was"),
        pytest.param(AT_1, [a_at(2), a_at(2, LEFT)], AT_1, id="left"),
        pytest.param("", [a_at(2), a_at(2, REAPED)], "", id="forgotten"),
        pytest.param("", [a_at(2), client_member("a")], "", id="no-server-any-more"),
        pytest.param(AT_1, [server_member("a", id="new")], AT_1, id="its-name-has-a-new-id"),
        pytest.param("", [server_member("a", dc="dc2")], "", id="of-another-datacenter"),
        pytest.param(
            AT_1, [a_at(1), a_at(1, FAILED), a_at(2, name="renamed")], AT_2, id="renamed-and-moved"
        ),
        pytest.param(AT_1, [a_at(2, name="copy"), a_at(1)], AT_1, id="a-copy-came-first"),
        pytest.param(AT_3, [a_at(1), a_at(2, name="copy")], AT_1, id="a-copy-of-one-that-moved"),
    ],
)
def test_the_address_of_a_server(configured: str, events: list[Member], expected: str) -> None:
    book = AddressBook(DATACENTER)
    if configured:
        book.configure(Configuration((RaftServer(A, configured),)))
    for member in events:
        book.member_changed(member)
    assert book.address_of(A) == expected


def test_a_name_outlasts_gossip_but_not_the_configuration() -> None:
    book = AddressBook(DATACENTER, lambda server_id: "stored")
    book.configure(Configuration((RaftServer(A, AT_1),)))
    assert book.name_of(A) == "stored"
    book.member_changed(a_at(1))
    book.member_changed(a_at(1, MemberStatus.LEFT))
    assert book.name_of(A) == "a"
    book.configure(Configuration(()))
    assert book.name_of(A) == "stored"


def test_address_changes_are_reported() -> None:
    book = AddressBook(DATACENTER)
    reported: list[tuple[str, str]] = []
    book.changes.subscribe(
        lambda server_id: reported.append((server_id, book.address_of(server_id)))
    )
    book.configure(Configuration((RaftServer(A, AT_1),)))
    book.configure(Configuration((RaftServer(A, AT_1),), index=7))
    book.member_changed(a_at(2))
    book.configure(Configuration())
    book.member_changed(a_at(2, LEFT))
    assert reported == [(A, AT_1), (A, AT_2), (A, AT_2), (A, "")]


def test_two_live_servers_with_one_id_are_an_error_that_names_both(
    caplog: pytest.LogCaptureFixture,
) -> None:
    book = AddressBook(DATACENTER)
    book.configure(Configuration((RaftServer(A, AT_1),)))
    for member in (a_at(1), a_at(2, name="copy"), a_at(1), a_at(2, name="copy")):
        book.member_changed(member)
    (line,) = [each.message for each in caplog.records if each.levelname == "ERROR"]
    assert line.endswith(f"id={A} accepted=a at {AT_1} ignored=copy at {AT_2}")


def test_a_connected_server_keeps_its_address() -> None:
    """Gossip counts again when the connection has ended."""
    book = AddressBook(DATACENTER)
    changes: list[str] = []
    book.configure(Configuration((RaftServer(A, AT_1),)))
    book.connected(A, AT_1)
    book.member_changed(a_at(2))
    assert (book.address_of(A), book.connected_address(A)) == (AT_1, AT_1)
    book.changes.subscribe(changes.append)
    book.connected(A, AT_1)
    book.disconnected(A, AT_1)
    assert book.connected_address(A) == AT_1  # the other connection is still open
    book.disconnected(A, AT_1)
    assert changes == [A]
    assert book.addresses_of(A) == [AT_2, AT_1]
    assert book.connected_address(A) == ""
