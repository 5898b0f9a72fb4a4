"""The two sides of a cluster that a manual recovery has split, and how to keep either (R-60)."""

from collections.abc import Callable, Mapping

import msgspec

from registry.calls.cluster import PeersAnswer


class Sides(msgspec.Struct, frozen=True):
    """The servers on this server's side, and all others. Each is one text, with their addresses."""

    own: str
    other: str


def is_of_other_side(answer: PeersAnswer, cluster_id: str) -> bool:
    """Whether the server that gave `answer` has data, and ignores the cluster with this id."""
    return bool(answer.peers) and answer.cluster_id != cluster_id


def sides_of(
    cluster_id: str, answers: Mapping[str, PeersAnswer], name_of: Callable[[str], str]
) -> Sides:
    """Sort the servers by their `answers`, which are keyed by address and include our own.

    The old side still lists the recovered servers. So a server that has not answered belongs to
    the side with the highest term that lists it.
    """
    found: dict[str, tuple[str, str]] = {}  # address -> name or "", cluster id
    for answer in sorted(answers.values(), key=lambda each: each.term):
        for peer in answer.peers:
            name = name_of(peer.id)
            found[peer.address] = "" if name == peer.id else name, answer.cluster_id
    found |= {at: (each.node, each.cluster_id) for at, each in answers.items() if each.peers}
    # A copy has the name of its original, so only the address tells them apart.
    shown = {f"{name} at {at}" if name else at: cluster for at, (name, cluster) in found.items()}
    own = [server for server, cluster in shown.items() if cluster == cluster_id]
    other = [server for server, cluster in shown.items() if cluster != cluster_id]
    return Sides(", ".join(sorted(own)), ", ".join(sorted(other)))


def how_to_keep(kept: str, lost: str) -> str:
    """The steps that make one cluster with the data of the servers `kept`, and their price."""
    return (
        f"To keep the data of {kept}, stop the other side ({lost}), move its data directories "
        f"away, and start it again: the writes that only {lost} had are then lost."
    )
