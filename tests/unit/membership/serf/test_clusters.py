"""Members of two clusters on one virtual network never end up in one pool."""

import pytest

from registry.membership.addresses import format_address
from registry.membership.agent_tags import AgentTags, cluster_of, with_cluster
from registry.membership.interfaces import JoinFinished, LogNotice
from registry.membership.serf.clusters import REFUTATION_MS
from registry.membership.serf.messages import encode_tags
from registry.membership.swim.wire import META_BYTES_MAX
from registry.values.members import MemberStatus
from support.gossip.gossip_network import GossipNetwork

A, B, C = (letter * 36 for letter in "abc")

#: Long enough for failure detection, reconnects and regular push/pulls.
SETTLE_MS = 70_000


class World(GossipNetwork):
    """The cluster A has a1 and a2 (servers) and ac, the cluster B has b1 and bc."""

    def __init__(self) -> None:
        super().__init__(1)
        for name, cluster in {"a1": A, "a2": A, "b1": B}.items():
            self.server(name, cluster)
        self.known = {name: format_address(self.members[name].address) for name in ("a1", "a2")}
        self.client("ac", known_servers=self.known)
        self.client("bc")
        for name, through in {"a2": "a1", "ac": "a1", "bc": "b1"}.items():
            assert self.joined(name, through) is None

    def server(self, name: str, cluster: str = "", dc: str = "dc1", replaces: str = "") -> None:
        tags = with_cluster({"role": "consul", "dc": dc}, cluster)
        self.start(name, tags=tags, replaces=replaces)

    def client(self, name: str, cluster: str = "", **settings: object) -> None:
        tags = with_cluster({"role": "node", "dc": "dc1"}, cluster)
        self.start(name, None, tags=tags, **settings)  # type: ignore[arg-type]

    def joined(self, name: str, through: str) -> str | None:
        """Return the error of a join."""
        self.join(name, through)
        self.run(500)
        return [out for out in self.members[name].outputs if isinstance(out, JoinFinished)][
            -1
        ].error

    def followed(self, name: str, through: str) -> str | None:
        """Return the error of a join through `retry_join`."""
        clusters = self.members[name].core.serf.clusters
        clusters.accepts_new_servers = True
        error = self.joined(name, through)
        clusters.accepts_new_servers = False
        return error

    def alive(self, name: str) -> set[str]:
        view = self.members[name].view()
        return {each for each in view if view[each] is MemberStatus.ALIVE}

    def cluster(self, name: str) -> str:
        return cluster_of(self.members[name].core.serf.local_member.tags)

    def log(self, name: str) -> str:
        outputs = self.members[name].outputs
        return "\n".join(out.text for out in outputs if isinstance(out, LogNotice))


@pytest.fixture
def world() -> World:
    return World()


@pytest.mark.parametrize(
    ("name", "other"), [("ac", "b1"), ("a1", "b1"), ("b1", "ac"), ("ac", "bc")]
)
def test_both_sides_refuse_a_join_by_name(world: World, name: str, other: str) -> None:
    assert f"Member '{other}' at 10.0.0." in (world.joined(name, other) or "")
    assert f"refused a member: Member '{other}'" in world.log(name)
    assert f"refused a member: Member '{name}'" in world.log(other)
    assert set(world.members["a1"].view()) == {"a1", "a2", "ac"}
    assert set(world.members["b1"].view()) == {"b1", "bc"}


@pytest.mark.parametrize("role", ["client", "server"])
def test_a_new_agent_that_joins_both_at_once_is_no_bridge(world: World, role: str) -> None:
    getattr(world, role)("new")
    world.join("new", "a1")
    world.join("new", "b1")
    world.run(SETTLE_MS)
    assert world.alive("new") in ({"new", "a1", "a2", "ac"}, {"new", "b1", "bc"})
    assert world.alive("a1") - {"new"} == {"a1", "a2", "ac"}
    assert world.alive("b1") - {"new"} == {"b1", "bc"}


def test_a_member_without_a_cluster_is_welcome(world: World) -> None:
    world.start("serf", tags={})
    assert world.joined("serf", "ac") is None
    assert "serf" in world.alive("a1")


def test_a_new_agent_at_the_address_of_a_failed_member_is_not_drawn_in(world: World) -> None:
    world.client("new", replaces="ac")
    world.ask("a2", lambda serf: serf.set_tags({**serf.local_member.tags, "news": "1"}))
    world.run(SETTLE_MS)
    assert world.alive("a1") == {"a1", "a2"}
    assert world.joined("new", "b1") is None


def test_a_member_that_moves_before_it_is_missed_fails_in_its_old_cluster(world: World) -> None:
    world.client("ac")
    assert world.joined("ac", "b1") is None
    world.run(SETTLE_MS)
    assert world.alive("a1") == {"a1", "a2"}
    assert world.alive("b1") == {"b1", "bc", "ac"}


def test_a_wiped_server_is_found_again(world: World) -> None:
    world.server("a2")
    world.run(SETTLE_MS)
    assert world.alive("a2") == {"a1", "a2", "ac"}


def test_an_upgraded_cluster_keeps_its_members(world: World) -> None:
    world.server("old")
    world.client("oc")
    assert world.joined("oc", "old") is None
    world.ask("old", lambda serf: serf.clusters.enter(C))
    world.run(500)
    assert (world.cluster("oc"), world.alive("old")) == (C, {"old", "oc"})


def test_a_client_follows_servers_that_were_rebuilt_in_place(world: World) -> None:
    world.server("a1", C)
    world.server("a2", C)
    assert world.joined("a2", "a1") is None
    world.run(SETTLE_MS)
    assert (world.cluster("ac"), world.alive("a1")) == (C, {"a1", "a2", "ac"})


def test_a_client_follows_a_rebuilt_server_in_a_push_pull_but_not_on_gossip(world: World) -> None:
    """Gossip would leave the client in the new cluster without knowing any server."""
    world.crash("a2")
    world.run(SETTLE_MS)
    world.server("a1", C)
    # The change raises its incarnation. Its alive message then travels with the next ack.
    world.ask("a1", lambda serf: serf.set_tags({**serf.local_member.tags, "news": "1"}))
    world.run(2000)
    assert "refused a member: Member 'a1'" in world.log("ac")
    assert world.cluster("ac") == A
    assert world.joined("ac", "a1") is None
    assert (world.cluster("ac"), world.alive("ac")) == (C, {"a1", "ac"})


def test_a_client_follows_no_rebuilt_server_while_another_is_alive(world: World) -> None:
    world.server("a2", C)
    assert world.joined("ac", "a2")
    world.run(REFUTATION_MS)
    assert "Member 'a2'" in (world.followed("ac", "a2") or "")
    world.run(SETTLE_MS)
    assert (world.cluster("ac"), world.alive("ac")) == (A, {"a1", "ac"})


def test_a_client_without_servers_follows_only_its_retry_join(world: World) -> None:
    world.crash("a2")
    world.server("new", C, replaces="a1")
    world.run(SETTLE_MS)
    assert world.joined("b1", "ac")
    assert world.cluster("ac") == A
    assert world.followed("ac", "new") is None
    assert (world.cluster("ac"), world.alive("new")) == (C, {"new", "ac"})


def test_a_client_returns_from_an_empty_cluster_to_the_real_one(world: World) -> None:
    for cluster in (C, A):
        world.server("a1", cluster)
        world.server("a2", cluster)
        assert world.joined("a2", "a1") is None
        world.run(SETTLE_MS)
        assert (world.cluster("ac"), world.alive("a1")) == (cluster, {"a1", "a2", "ac"})


def test_the_wan_pool_has_one_cluster_of_each_name(world: World) -> None:
    world.server("far", C, dc="dc2")
    assert world.joined("far", "a1") is None
    assert "Member 'b1'" in (world.joined("far", "b1") or "")
    assert "another cluster" in (world.joined("b1", "far") or "")
    assert "b1" not in world.members["far"].view()


def test_the_wan_pool_accepts_a_rebuilt_datacenter(world: World) -> None:
    world.server("far", C, dc="dc2")
    world.crash("ac")
    world.run(SETTLE_MS)
    assert world.joined("far", "a1") is None
    world.server("a1", B)
    world.server("a2", B)
    world.joined("a2", "a1")
    assert world.joined("a1", "far") is None
    world.run(SETTLE_MS)
    assert world.alive("far") == {"far", "a1", "a2"}
    assert {cluster_of(each.tags) for each in world.members["far"].core.serf.members} == {B, C}


def test_the_longest_tags_fit() -> None:
    tags = AgentTags(
        node_id=A,
        datacenter="d" * 128,
        build="10.10.10",
        is_server=True,
        rpc_port=65535,
        wan_join_port=65535,
        expect=99,
        use_tls=True,
        non_voter=True,
        feature_level=99,
    )
    assert len(encode_tags(with_cluster(tags.to_tags(), A))) <= META_BYTES_MAX
