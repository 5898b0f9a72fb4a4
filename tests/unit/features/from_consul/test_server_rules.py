"""Which server brings the state in a move in place. Each server's id is also its address."""

import random

import pytest
from msgspec.structs import replace

from registry.calls.cluster import PeersAnswer
from registry.features.from_consul.server.rules import (
    Answer,
    Fence,
    Follow,
    Found,
    Missing,
    Offer,
    next_step,
)
from registry.raft.messages import LogPosition, Peer, VotingRole
from registry.server.cluster.bootstrap import Wait


def peers(names: str) -> tuple[Peer, ...]:
    return tuple(Peer(name, name) for name in names)


def offer(name: str, index: int, servers: str = "abc", term: int = 2) -> Offer:
    position = LogPosition(term, index)
    return Offer(server_id=name, address=name, position=position, servers=peers(servers))


def running(cluster_id: str, servers: str = "abc") -> PeersAnswer:
    return PeersAnswer("x", cluster_id, not servers, peers(servers), ())


BLANK = running("", "")

CASES = {
    "the newest log": (offer("b", 4), offer("c", 4), Fence),
    "Consul still runs on one": (offer("b", 4), "refused", Missing),
    "a later term beats a longer log": (offer("b", 4, term=3), offer("c", 4), Wait),
    "the newest log lists one more": (offer("b", 6, "abcd"), offer("c", 4), Missing),
    "the newest log lists one less": (offer("b", 6, "ab"), "refused", Wait),
    "a leader has begun to leave": (offer("b", 6, "ac"), offer("c", 4), Fence),
    "only that leader may have a write": (offer("b", 6, "ac"), BLANK, Wait),
    "one lost disk": (offer("b", 4), BLANK, Fence),
    "two lost disks": (BLANK, BLANK, Wait),
    "a lost disk with -bootstrap": (offer("b", 4), running("blank", "c"), Missing),
    "a stranger that moves": (offer("b", 4), offer("x", 9, "x"), Missing),
    "a stranger that has moved": (offer("b", 4), running("seeded-2", "x"), Missing),
    "the others went on without it": ("refused", running("seeded-2", "c"), Follow),
    "the cluster before the way back": (offer("b", 4), running("seeded-1"), Wait),
}


@pytest.mark.parametrize(("b", "c", "step"), CASES.values(), ids=CASES)
def test_the_next_step(b: Answer, c: Answer, step: type) -> None:
    assert type(next_step(offer("a", 5), {"b": b, "c": c}, (), "seeded-1")) is step


def test_half_a_way_back_is_finished_because_consul_may_have_taken_writes() -> None:
    step = next_step(offer("a", 5), {"c": running("former")}, (), "former")
    assert "Start Consul here again" in str(step)


def test_a_former_cluster_that_consul_lists_without_votes_is_not_followed() -> None:
    own = replace(offer("a", 5), servers=(Peer("a", "a"), Peer("b", "b", VotingRole.LEARNER)))
    assert isinstance(next_step(own, {"b": running("seeded-1", "bcd")}), Missing)


def test_an_operator_can_give_up_only_a_minority() -> None:
    assert next_step(offer("a", 5), {"b": offer("b", 4)}, {"c"}) == Fence(is_founder=True)
    assert isinstance(next_step(offer("a", 5), {}, {"b", "c"}), Wait)


def test_the_cluster_has_the_present_addresses() -> None:
    a = replace(offer("a", 5, "ab"), is_fenced=True, address="b")
    b = replace(offer("b", 4, "ab"), is_fenced=True, address="a")
    assert next_step(a, {"a": b}) == Found((Peer("a", "b"), Peer("b", "a")))


def test_no_write_is_lost_if_consul_runs_in_between() -> None:
    """Answers are late or missing, and any two servers without a fence commit further writes."""
    for seed in range(200):
        rng = random.Random(seed)
        committed = 1
        offers = {name: offer(name, committed) for name in "abc"}
        seen: dict[str, dict[str, Answer]] = {name: {} for name in offers}
        for _ in range(5000):
            name, other = rng.sample("abc", 2)
            seen[name][other] = offers[other] if rng.random() < 0.8 else "refused"
            if rng.random() < 0.3 and not (offers[name].is_fenced or offers[other].is_fenced):
                committed += 1
                offers |= {each: offer(each, committed) for each in (name, other)}
            step = next_step(offers[name], seen[name])
            if isinstance(step, Fence):
                offers[name] = replace(offers[name], is_fenced=True)
            elif isinstance(step, Found):
                break
        assert isinstance(step, Found), seed
        assert offers[name].position.index == committed, seed
        assert all(each.is_fenced for each in offers.values()), seed
