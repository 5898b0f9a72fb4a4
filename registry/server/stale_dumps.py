"""Decides whether a server without a leader may hand out its own state as a backup."""

from registry.errors import IncompleteState, NotServing
from registry.server.consensus import ClusterConsensus
from registry.state.cluster import cluster_identity
from registry.state.machine import StateMachine


def validate_own_state(machine: StateMachine, consensus: ClusterConsensus) -> None:
    """Raise `NotServing` if a backup of this server's state could be empty or wrong.

    Unlike a stale read, a dump needs no contact with a leader since the start.
    """
    if consensus.is_refusing:
        raise NotServing
    # A new server replays the log from its beginning, and finds itself only near the end. Stored
    # entries do not count, because after a restart it applies none of them without a leader.
    applied = consensus.configuration_at(machine.applied_index)
    has_joined = any(each.id == consensus.server_id for each in applied.servers)
    if machine.is_restoring or not (has_joined and cluster_identity(machine.reader).id):
        raise IncompleteState
