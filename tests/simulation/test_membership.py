"""Whole pools of real SWIM cores on a virtual clock: the guarantees of a pool.

The seed determines each run, and a failure prints it. Its campaign
runs the large versions: 200 nodes for an hour.
"""

import gc
import math
import random
import statistics
from functools import partial

import msgspec
import pytest

from registry.membership.swim.config import SwimConfig
from registry.membership.swim.wire import NodeState, Suspect, encode
from registry.values.members import MemberStatus
from support.gossip.gossip_profiles import CONSUL_DEV, SERF_LOCAL
from support.gossip.swim import SimulatedNode, SwimPool
from support.runs.campaign import IS_LONG, size

pytestmark = pytest.mark.slow

SECOND_MS = 1000
MINUTE_MS = 60 * SECOND_MS
HOUR_MS = 60 * MINUTE_MS

LAN = SwimConfig()
LOCAL = SERF_LOCAL.swim
DEV = CONSUL_DEV.swim


def grown(seed: int, count: int, config: SwimConfig) -> SwimPool:
    """A pool in which all nodes know each other."""
    print(f"seed={seed}")
    pool = SwimPool(seed, config=config)
    pool.grow(count)
    names = set(pool.nodes)
    assert pool.run(MINUTE_MS, lambda: all(alive_in(node) == names for node in pool.running))
    return pool


def alive_in(node: SimulatedNode) -> set[str]:
    """The live members in this node's view, including suspects."""
    return {
        other.name
        for other in node.core.nodes
        if other.state in (NodeState.ALIVE, NodeState.SUSPECT)
    }


def all_alive(pool: SwimPool) -> bool:
    names = {node.name for node in pool.running}
    return all(alive_in(node) == names for node in pool.running)


def leaves(pool: SwimPool) -> list[tuple[str, str]]:
    """The (observer, member) pairs of all declared deaths since the pool started."""
    return [
        (node.name, name)
        for node in pool.nodes.values()
        for kind, name in node.delegate.events
        if kind == "leave"
    ]


@pytest.mark.parametrize(
    ("config", "count"),
    [
        pytest.param(LAN, 200 if IS_LONG else 100, id="lan"),
        pytest.param(LOCAL, 200 if IS_LONG else 60, id="local"),
        pytest.param(DEV, 200 if IS_LONG else 60, id="consul-dev"),
    ],
)
@pytest.mark.timeout(3600)
def test_a_failed_node_is_dead_to_all_within_10_s(config: SwimConfig, count: int) -> None:
    """Nodes fail one after the other, at random moments; each returns before the next fails."""
    pool = grown(1, count, config)
    rng = random.Random(1)
    taken_s = []
    for _ in range(size(2, 100)):
        pool.run(rng.uniform(0, 2 * SECOND_MS))
        victim = rng.choice(list(pool.nodes))
        pool.stop(victim)
        failed_ms = pool.now_ms
        assert pool.run(10 * SECOND_MS, partial(is_dead_everywhere, pool, victim))
        taken_s.append((pool.now_ms - failed_ms) / SECOND_MS)
        assert {name for _, name in leaves(pool)} == {victim}, "no other node was declared dead"
        come_back(pool, victim)
    print(f"dead to all after median={statistics.median(taken_s):.1f} s max={max(taken_s):.1f} s")


def is_dead_everywhere(pool: SwimPool, name: str) -> bool:
    """Whether no member's list shows it as alive."""
    live = (NodeState.ALIVE, NodeState.SUSPECT)
    return not any(node.sees(name) in live for node in pool.running)


def come_back(pool: SwimPool, name: str) -> None:
    restarted = pool.add(name)
    peer = next(node for node in pool.running if node is not restarted)
    pool.ask(restarted, lambda core: core.join(peer.address))
    assert pool.run(MINUTE_MS, lambda: all_alive(pool))
    for node in pool.running:
        node.delegate.events.clear()


def test_a_member_that_pauses_for_a_few_seconds_is_not_declared_dead() -> None:
    """The number of accusers does not matter: a pool of 80 waits as long for it as a pool of 56."""
    pool = grown(3, 80, LAN)
    for number in range(size(5, 20)):
        name = f"n{number}"
        pool.block(name)
        pool.run(7 * SECOND_MS)
        assert any(node.sees(name) is NodeState.SUSPECT for node in pool.running)
        pool.unblock(name)
        assert pool.run(10 * SECOND_MS, lambda: none_suspected(pool))
    assert leaves(pool) == []


def test_a_node_that_has_missed_a_refutation_asks_the_suspect() -> None:
    """The others ignore its outdated accusation, so gossip would never correct it."""
    pool = grown(5, 60, LAN)
    pool.streams_fail = True  # no push/pull helps
    observer, suspect, accuser = (pool.nodes[name] for name in ("n1", "n2", "n3"))
    accusation = encode(Suspect(suspect.core.incarnation, suspect.name, accuser.name))
    pool.block(observer.name)
    suspect.core.receive_packet(accusation, accuser.address, pool.now_ms)
    pool.run(4 * SECOND_MS)
    observer.waiting.clear()
    observer.wakes_ms = math.inf
    pool.unblock(observer.name)
    observer.core.receive_packet(accusation, accuser.address, pool.now_ms)
    pool.run(5 * SECOND_MS)
    assert observer.sees(suspect.name) is NodeState.SUSPECT
    assert pool.run(4 * SECOND_MS, lambda: observer.sees(suspect.name) is NodeState.ALIVE)
    assert leaves(pool) == []


def none_suspected(pool: SwimPool) -> bool:
    return all(other.state is NodeState.ALIVE for node in pool.running for other in node.core.nodes)


@pytest.mark.timeout(14400)
@pytest.mark.parametrize("stream_ping", [True, False], ids=["tcp-fallback", "udp-alone"])
def test_no_live_node_stays_dead_under_20_percent_loss(stream_ping: bool) -> None:
    """Simulates up to an hour. Without the TCP fallback, suspicions are common but refuted."""
    config = msgspec.structs.replace(LAN, stream_ping=stream_ping)
    count, minutes = (200, size(5, 60)) if IS_LONG else (12, 5)
    pool = grown(4, count, config)
    gc.freeze()  # scanning the whole pool repeatedly takes a quarter of the time
    pool.loss = 0.2
    for minute in range(minutes):
        # A node that was wrongly declared dead returns within a minute, even under loss.
        pool.run(MINUTE_MS)
        assert pool.run(MINUTE_MS, lambda: all_alive(pool)), f"after {minute} minutes"
        if IS_LONG:
            print(
                f"minute={minute} packets={pool.packets} wrong_deaths={len(leaves(pool))}",
                flush=True,
            )
    gc.unfreeze()
    refutations = sum(own_incarnation(node) - 1 for node in pool.running)
    wrong = leaves(pool)
    print(
        f"minutes={pool.now_ms / MINUTE_MS:.0f} packets={pool.packets} refutations={refutations}"
        f" wrong_deaths={len(wrong)} of_nodes={len({name for _, name in wrong})}"
    )
    pool.loss = 0.0
    assert pool.run(MINUTE_MS, lambda: none_suspected(pool)), "a suspicion remains"
    assert (refutations == 0) == stream_ping, "suspicions occur only without the TCP fallback"


def own_incarnation(node: SimulatedNode) -> int:
    myself = node.core.node(node.name)
    assert myself is not None
    return myself.incarnation


def test_halves_that_forgot_each_other_heal_when_one_member_rejoins() -> None:
    """After a long partition, dead members are dropped. The layer above tries to rejoin them."""
    pool = grown(6, 40, LAN)
    names = list(pool.nodes)
    half = set(names[:20])
    pool.split(half, set(names) - half)
    pool.run(3 * MINUTE_MS)
    assert all(len(node.core.nodes) == 20 for node in pool.running)
    pool.heal()
    pool.ask(pool.nodes["n0"], lambda core: core.rejoin(pool.nodes["n30"].address))
    assert pool.run(MINUTE_MS, lambda: all_alive(pool))


@pytest.mark.timeout(7200)
@pytest.mark.parametrize("seconds", [40, 60, 120, 300])
def test_a_partition_of_half_heals_within_60_s(seconds: int) -> None:
    """The lower layer may have dropped the other half, list it as dead, or both in part.

    On its own, SWIM heals only small pools. The layer above retries failed members.
    """
    for seed in range(10, 10 + size(1, 10)):
        print(f"seed={seed} seconds={seconds}")
        assert heals_after_s(seed, 200 if IS_LONG else 40, seconds * SECOND_MS) <= 60


def heals_after_s(seed: int, count: int, partition_ms: int) -> float:
    """Seconds until all members list each other again, without suspects."""
    pool = SwimPool(seed, config=LAN, with_serf=True)
    pool.grow(count)
    names = set(pool.nodes)

    def is_whole() -> bool:
        return all(members_of(node) == names for node in pool.running) and none_suspected(pool)

    assert pool.run(MINUTE_MS, is_whole)
    half = {f"n{number}" for number in range(count // 2)}
    pool.split(half, names - half)
    pool.run(partition_ms)
    assert all(len(members_of(node)) == count // 2 for node in pool.running)
    pool.heal()
    healed_ms = pool.now_ms
    assert pool.run(2 * MINUTE_MS, is_whole)
    taken_s = (pool.now_ms - healed_ms) / SECOND_MS
    print(f"whole again after {taken_s:.1f} s")
    # The pool must stay complete.
    pool.run(30 * SECOND_MS)
    assert is_whole()
    return taken_s


def members_of(node: SimulatedNode) -> set[str]:
    """The members that the Serf layer lists as alive."""
    assert node.serf is not None
    return {m.name for m in node.serf.members if m.status is MemberStatus.ALIVE}


def test_a_node_that_leaves_is_left_and_not_dead() -> None:
    pool = grown(7, 50, LAN)
    pool.ask(pool.nodes["n7"], lambda core: core.leave())
    others = [node for node in pool.running if node.name != "n7"]
    assert pool.run(
        10 * SECOND_MS, lambda: all(node.sees("n7") is NodeState.LEFT for node in others)
    )


def test_a_restarted_node_returns_with_a_higher_incarnation() -> None:
    """It restarts with incarnation 1, which the pool has seen, and corrects that when it joins."""
    pool = grown(8, 20, LAN)
    pool.stop("n7")
    others = [node for node in pool.running if node.name != "n7"]
    assert pool.run(
        MINUTE_MS, lambda: all(node.sees("n7") in (NodeState.DEAD, None) for node in others)
    )
    restarted = pool.add("n7")
    pool.ask(restarted, lambda core: core.join(pool.nodes["n3"].address))
    assert pool.run(MINUTE_MS, lambda: all_alive(pool))


def test_the_same_seed_gives_the_same_run() -> None:
    def run() -> tuple[int, list[list[tuple[str, str]]]]:
        pool = grown(9, 15, LAN)
        pool.loss = 0.3
        pool.run(20 * SECOND_MS)
        return pool.packets, [node.delegate.events for node in pool.nodes.values()]

    assert run() == run()
