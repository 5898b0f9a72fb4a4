"""Member tags: which members are servers, and the values read from the tags."""

from registry.membership.agent_tags import is_client
from registry.server.peers.members import Members, server_of, servers_of
from registry.values.members import MemberStatus
from support.gossip.pool import FakePool, client_member, server_id, server_member


def test_a_server_is_read_from_its_tags() -> None:
    member = server_member(
        "a", address="::1", port=22200, expect="3", wan_join_port="8302", nonvoter="1", ft_fs="1"
    )
    server = server_of(member)
    assert server is not None
    assert (server.id, server.name, server.datacenter) == (server_id("a"), "a", "dc1")
    assert server.rpc_address == "[::1]:22200"
    assert (server.build, server.raft_version) == ("1.8.4", 3)
    assert (server.expect, server.bootstrap, server.non_voter) == (3, False, True)
    assert server.wan_join_port == 8302


def test_a_member_with_unreadable_tags_is_not_a_server() -> None:
    assert server_of(server_member("a", port=0)) is None
    assert server_of(client_member("c")) is None


def test_the_servers_of_a_datacenter() -> None:
    members = [
        server_member("a"),
        server_member("b", MemberStatus.FAILED),
        server_member("c", dc="dc2"),
        server_member("d", segment="alpha"),
        client_member("e"),
    ]
    assert [server.name for server in servers_of(members, "dc1")] == ["a", "b"]


def test_clients_are_recognized_by_their_role() -> None:
    assert is_client(client_member("c").tags)
    assert not is_client(server_member("s").tags)
    assert not is_client(client_member("x", role="other").tags)


def test_only_changes_of_servers_cause_a_search_of_the_pool() -> None:
    members = Members(pool := FakePool(), "dc1", server_id("a"), "a")
    members.member_changed(pool.put(server_member("b")))
    found = members.cached_servers()
    members.member_changed(pool.put(client_member("c")))
    assert members.cached_servers() is found
    members.member_changed(pool.put(client_member("b")))
    assert (len(found), members.cached_servers()) == (1, [])
