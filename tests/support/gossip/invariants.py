"""What must hold for the tables of a SWIM core."""

from collections import Counter

from registry.membership.swim.broadcast import TransmitQueue
from registry.membership.swim.core import SwimCore
from registry.membership.swim.listing import Listing
from registry.membership.swim.members import NodeTable, _ring_key
from registry.membership.swim.precedence import Precedence
from registry.membership.swim.probe import _CHALLENGES_MAX, Prober
from registry.membership.swim.relay import RELAYS_MAX, Relays
from registry.membership.swim.wire import NodeState, SwimNode


def assert_swim(core: SwimCore) -> None:
    """Assert what must hold between any two inputs."""
    context = core._context
    assert 0 <= context.health.score < core._config.awareness_max, "the score is in its range"
    _assert_precedence(core._precedence)
    _assert_table(context.nodes)
    _assert_queue(context.queue)
    _assert_prober(core._prober)
    _assert_relays(core._relays)


def _assert_precedence(precedence: Precedence) -> None:
    context = precedence._context
    own_state = NodeState.LEFT if context.is_leaving else NodeState.ALIVE
    assert context.myself.state is own_state, "this node is alive until it leaves"
    timers = {
        (entry, at_ms) for at_ms, _, entry, own in precedence._timers if entry.suspicion is own
    }
    for entry in context.nodes:
        is_suspect = entry.state is NodeState.SUSPECT
        assert is_suspect == bool(entry.suspicion), f"suspects have a suspicion: {entry.name}"
        if suspicion := entry.suspicion:
            assert (entry, suspicion.deadline_ms) in timers, f"a suspicion ends: {entry.name}"


def _assert_table(table: NodeTable) -> None:
    probed = [each.name for each in table._order if not each.is_dropped]
    assert sorted(probed) == sorted(table._entries), "each node is probed once in a round"
    assert table._ring == sorted(map(_ring_key, table._entries)), "the ring has each node once"
    for address, entry in table._by_address.items():
        assert table.get(entry.name) is entry, f"an address has a known node: {address}"
        assert entry.address == address, f"a node is found only at its address: {entry.name}"
    _assert_listing(table.listing, [each.view() for each in table])


def _assert_queue(queue: TransmitQueue) -> None:
    queued = queue._by_name.values()
    assert queue._by_rank == {each.rank: each for each in queued}, "a message is at its rank"
    assert queue._ranks == sorted(queue._by_rank), "the queue is sorted by rank"
    assert not any(each.is_finished for each in queued), "a finished message is dropped"


def _assert_prober(prober: Prober) -> None:
    started = [each.probe for each in prober._schedules if each.probe] + prober._challenges
    by_number = {each.seq_no: each for each in started}
    assert prober._running == by_number, "a running probe is scheduled, or a challenge"
    assert len(prober._challenges) <= _CHALLENGES_MAX, "the challenges are limited"
    assert all(prober._context.is_other(it.node) for it in started), "no node probes itself"


def _assert_relays(relays: Relays) -> None:
    assert len(relays._open) <= RELAYS_MAX, "the relays are limited"
    assert relays._open.keys() <= {seq_no for _, seq_no in relays._deadlines}, "each relay ends"


def _assert_listing(listing: Listing, nodes: list[SwimNode]) -> None:
    """Assert that each cache has exactly these nodes, as they are now."""
    assert list(listing._nodes.values()) == nodes, "the listing has each change of a node"
    sent = [listing.decoded.get(data) for data in listing.encoded.values()]
    assert sent == nodes, "each node is encoded"
    assert len(listing.decoded) == len(nodes), "no outdated encoding is kept"
    spoken = Counter((each.state, each.versions) for each in nodes)
    assert dict(listing.spoken) == dict(spoken), "the versions of each node are counted"
    suspects = {each.name for each in nodes if each.state is NodeState.SUSPECT}
    assert listing.suspects.keys() == suspects, "the listing knows the suspects"
    left = {each.name for each in nodes if each.state is NodeState.LEFT}
    assert listing.left == left, "the listing knows the nodes that have left"
