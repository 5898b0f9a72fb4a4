"""Simulated gossip pools with packet loss: all members must agree in the end."""

from collections.abc import Sequence
from functools import partial

import pytest

from registry.membership.agent_tags import AgentTags
from registry.membership.interfaces import JoinFinished
from registry.membership.merge_rules import LanRules
from registry.membership.serf.core import SerfCore
from registry.membership.serf.queries import NewQuery
from registry.membership.serf.values import QueryAnswer, QueryClosed, UserEvent
from registry.values.members import MemberStatus
from support.gossip.gossip_network import GossipNetwork
from support.gossip.gossip_profiles import CONSUL_LAN, SERF_LOCAL, Profile

pytestmark = pytest.mark.slow

SEEDS = range(5)
NAMES = [f"n{number}" for number in range(8)]
TEN = [f"n{number}" for number in range(10)]


def network(
    seed: int,
    *,
    loss: float = 0.0,
    key: bytes | None = None,
    profile: Profile = SERF_LOCAL,
    names: Sequence[str] = NAMES,
) -> GossipNetwork:
    """Eight members (by default) that have all joined through the first one."""
    print(f"seed={seed}")
    made = GossipNetwork(seed, key=key, profile=profile)
    for name in names:
        made.start(name)
    for name in names[1:]:
        made.join(name, names[0])
    made.run(5_000)
    made.loss = loss
    return made


def fire(serf: SerfCore, name: str) -> None:
    serf.events.fire(name, b"", coalesce=False)


def views(made: GossipNetwork) -> list[dict[str, MemberStatus]]:
    return [member.view() for member in made.members.values() if member.is_up]


def agreed(made: GossipNetwork, **exceptions: MemberStatus) -> bool:
    wanted = dict.fromkeys(NAMES, MemberStatus.ALIVE) | exceptions
    return all(view == wanted for view in views(made))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("key", [None, b"k" * 32], ids=["plain", "encrypted"])
def test_all_members_find_each_other(seed: int, key: bytes | None) -> None:
    assert agreed(network(seed, key=key))


@pytest.mark.parametrize("seed", SEEDS)
def test_leaving_members_are_left_and_crashed_members_are_failed(seed: int) -> None:
    made = network(seed, loss=0.05)
    made.ask("n1", lambda serf: serf.leaving.begin())
    made.crash("n2")
    made.run(60_000)
    assert not made.members["n1"].is_up  # the leave has finished
    assert agreed(made, n1=MemberStatus.LEFT, n2=MemberStatus.FAILED)

    made.ask("n3", lambda serf: serf.intents.force_leave("n2"))
    made.run(30_000)
    assert agreed(made, n1=MemberStatus.LEFT, n2=MemberStatus.LEFT)

    for name in ("n1", "n2"):
        made.start(name)
        made.join(name, "n4")
    made.run(60_000)
    assert agreed(made)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_live_member_contradicts_a_forced_leave(seed: int) -> None:
    made = network(seed)
    made.ask("n3", lambda serf: serf.intents.force_leave("n4", prune=True))
    made.run(60_000)
    assert agreed(made)


@pytest.mark.parametrize("seed", SEEDS)
def test_every_event_reaches_every_member_once(seed: int) -> None:
    made = network(seed, loss=0.1)
    for number in range(20):
        made.ask(NAMES[number % 8], partial(fire, name=f"event-{number}"))
        made.run(50)
    made.run(60_000)  # push/pull repairs the losses of gossip
    for member in made.members.values():
        heard = [event.name for event in member.events if isinstance(event, UserEvent)]
        assert sorted(heard) == sorted(f"event-{number}" for number in range(20))


@pytest.mark.parametrize(
    ("profile", "count"),
    [
        pytest.param(SERF_LOCAL, 2, id="local-2"),
        pytest.param(SERF_LOCAL, 4, id="local-4"),
        pytest.param(SERF_LOCAL, 7, id="local-7"),
        pytest.param(SERF_LOCAL, 10, id="local-10"),
        pytest.param(CONSUL_LAN, 9, id="lan-9"),
    ],
)
def test_every_query_reaches_every_member_of_a_small_pool(profile: Profile, count: int) -> None:
    """No mechanism repeats a query that gossip did not deliver, so small pools must not depend on
    chance.

    With the rules for larger pools, a pool of four with the local profile would miss a member in
    every ninth query.
    """
    names = TEN[:count]
    made = network(count, profile=profile, names=names)
    for number in range(40):
        # Vary the moment within the gossip and probe intervals, whose packets also carry messages.
        made.run(37 * (number % 11))
        asker = names[number % count]
        assert acknowledged(made, asker) == set(names), f"query {number} of {asker}"


def acknowledged(made: GossipNetwork, asker: str) -> set[str]:
    """The members whose acknowledgements of a query arrived within the default timeout."""
    outputs = made.members[asker].outputs
    outputs.clear()
    made.ask(asker, ask_who)
    while not any(isinstance(output, QueryClosed) for output in outputs):
        made.run(100)
    answers = [output for output in outputs if isinstance(output, QueryAnswer)]
    return {answer.node for answer in answers if answer.is_ack}


def ask_who(serf: SerfCore) -> None:
    serf.queries.ask(NewQuery(name="who", wants_acks=True))


def test_messages_are_not_repeated_without_end() -> None:
    """This holds even if some receivers are dead or have left."""
    made = network(1)
    made.crash("n1")
    made.ask("n2", lambda serf: serf.leaving.begin())
    made.run(10_000)
    for name in ("n3", "n4"):
        made.ask(name, ask_who)
    made.run(2_000)
    for member in made.members.values():
        if member.is_up:
            assert member.core.serf.statistics()["query_queue"] == 0
            assert member.core.swim.statistics()["broadcast_queue"] == 0


def test_no_member_flaps_on_a_lossy_network() -> None:
    made = network(1, loss=0.15)
    before = [len(member.events) for member in made.members.values()]
    made.run(120_000)
    assert [len(member.events) for member in made.members.values()] == before


def test_a_member_of_another_datacenter_cannot_join() -> None:
    made = GossipNetwork(1)
    for name, datacenter in (("n0", "dc1"), ("n1", "dc1"), ("n2", "dc2")):
        made.start(name, LanRules(name=name, node_id=f"id-{name}", datacenter=datacenter))
        tags = AgentTags(node_id=f"id-{name}", datacenter=datacenter, build="1.8.4").to_tags()
        made.ask(name, partial(SerfCore.set_tags, tags=tags))
    made.join("n1", "n0")
    made.join("n2", "n0")
    made.join("n0", "n2")
    made.run(60_000)
    assert [set(view) for view in views(made)] == [{"n0", "n1"}, {"n0", "n1"}, {"n2"}]
    errors = [out.error for out in made.members["n2"].outputs if isinstance(out, JoinFinished)]
    assert errors == ["Member 'n0' part of wrong datacenter 'dc1'"]
