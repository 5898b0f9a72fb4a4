"""The list of nodes: each node is probed in turn, and random choices are fair."""

import random
from collections import Counter

from registry.membership.swim.members import NodeEntry, NodeTable
from registry.membership.swim.wire import NodeState, Versions


def entry(number: int, state: NodeState = NodeState.ALIVE) -> NodeEntry:
    return NodeEntry(f"n{number}", (f"10.0.0.{number}", 1), b"", Versions(), 1, state, 0)


def table(count: int) -> NodeTable:
    made = NodeTable(random.Random(1))
    for number in range(count):
        made.add(entry(number))
    return made


def anybody(_: NodeEntry) -> bool:
    return True


def nothing() -> None:
    """Drop no node at the end of a round."""


def test_each_round_probes_every_node_once_in_a_new_order() -> None:
    nodes = table(20)
    rounds = []
    for _ in range(3):
        probed = [nodes.next_to_probe(anybody, nothing) for _ in range(20)]
        rounds.append([node.name for node in probed if node])
    assert all(sorted(names) == sorted(rounds[0]) for names in rounds)
    assert rounds[0] != rounds[1] != rounds[2]


def test_there_may_be_no_node_to_probe() -> None:
    assert NodeTable(random.Random(1)).next_to_probe(anybody, nothing) is None
    assert table(5).next_to_probe(lambda node: False, nothing) is None


def test_a_dropped_node_is_neither_probed_nor_chosen() -> None:
    nodes = table(10)
    dropped = nodes.get("n3")
    assert dropped is not None
    nodes.drop(dropped)
    assert len(nodes) == 9
    assert nodes.get("n3") is None
    assert nodes.at(("10.0.0.3", 1)) is None
    probed = {node.name for _ in range(30) if (node := nodes.next_to_probe(anybody, nothing))}
    assert probed == {f"n{number}" for number in range(10)} - {"n3"}
    assert all(node.name != "n3" for _ in range(20) for node in nodes.choose(9, anybody))


def test_nodes_can_be_dropped_at_the_end_of_a_round() -> None:
    nodes = table(3)

    def drop_one() -> None:
        first = next(iter(nodes))
        nodes.drop(first)

    for _ in range(4):
        nodes.next_to_probe(anybody, drop_one)
    assert len(nodes) == 2


def test_choices_are_different_nodes_and_roughly_fair() -> None:
    nodes = table(10)
    counts: Counter[str] = Counter()
    for _ in range(2000):
        chosen = nodes.choose(3, anybody)
        assert len({node.name for node in chosen}) == len(chosen) == 3
        counts.update(node.name for node in chosen)
    assert len(counts) == 10
    assert min(counts.values()) > 450
    assert max(counts.values()) < 750


def test_fewer_nodes_are_chosen_if_few_fit() -> None:
    nodes = table(10)
    assert {node.name for node in nodes.choose(5, lambda node: node.name == "n7")} <= {"n7"}
    assert nodes.choose(5, lambda node: False) == []


def test_an_address_belongs_to_the_last_node_that_moved_there() -> None:
    nodes = table(2)
    first = nodes.get("n0")
    second = nodes.get("n1")
    assert first is not None
    assert second is not None
    nodes.move(second, first.address)
    assert nodes.at(first.address) is second
    nodes.drop(first)
    assert nodes.at(first.address) is second


def test_the_ring_has_all_nodes_in_an_order_independent_of_their_arrival() -> None:
    nodes = table(20)
    others = NodeTable(random.Random(2))
    for number in reversed(range(20)):
        others.add(entry(number))
    way = walk(nodes)
    assert sorted(way) == sorted(f"n{number}" for number in range(20))
    assert walk(others) == way
    end = nodes.after(way[-1], anybody)
    assert end is nodes.get("n0")


def walk(nodes: NodeTable) -> list[str]:
    """Return the names in the order of the ring, from n0 on."""
    way = ["n0"]
    for _ in range(len(nodes) - 1):
        node = nodes.after(way[-1], anybody)
        assert node is not None
        way.append(node.name)
    return way


def test_the_ring_skips_dropped_nodes_and_nodes_that_do_not_fit() -> None:
    nodes = table(6)
    first, second, third, fourth, fifth, sixth = walk(nodes)
    nodes.drop(nodes.get(second) or entry(-1))

    def fits(node: NodeEntry) -> bool:
        return node.name != third

    successor = nodes.after(first, fits)
    assert successor is not None
    assert successor.name == fourth
    assert nodes.is_near_predecessor(first, fourth, 1, fits)
    assert not nodes.is_near_predecessor(sixth, fourth, 1, fits)
    assert nodes.is_near_predecessor(sixth, fourth, 2, fits)
    assert not nodes.is_near_predecessor(fifth, fourth, 2, fits)
    assert nodes.after(first, lambda node: False) is None
    assert not nodes.is_near_predecessor(fourth, fourth, 9, fits)
    assert table(1).after("n0", anybody) is None


def test_each_node_has_the_requested_number_of_near_predecessors() -> None:
    nodes = table(30)
    for target in nodes:
        before = [
            node for node in nodes if nodes.is_near_predecessor(node.name, target.name, 8, anybody)
        ]
        assert len(before) == 8
        assert target not in before
