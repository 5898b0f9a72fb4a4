"""Converts a node of the SWIM layer to a member of the Serf layer."""

from __future__ import annotations

from registry.errors import RemoteProtocolError
from registry.membership.serf.messages import decode_tags
from registry.membership.swim.wire import NodeState, SwimNode
from registry.values.members import Member, MemberStatus

#: The status of a node in the merge rules. In the member table, intents decide the status.
_STATUSES = {
    NodeState.ALIVE: MemberStatus.ALIVE,
    NodeState.SUSPECT: MemberStatus.ALIVE,
    NodeState.DEAD: MemberStatus.FAILED,
    NodeState.LEFT: MemberStatus.LEFT,
}


def member_of(node: SwimNode) -> Member:
    """Return the node as a member with its tags. Unreadable tags are left out."""
    try:
        tags = decode_tags(node.meta)
    except RemoteProtocolError:
        tags = {}
    versions = node.versions
    return Member(
        name=node.name,
        address=node.address[0],
        port=node.address[1],
        tags=tags,
        status=_STATUSES[node.state],
        protocol_min=versions.protocol_min,
        protocol_max=versions.protocol_max,
        protocol_current=versions.protocol_current,
        delegate_min=versions.delegate_min,
        delegate_max=versions.delegate_max,
        delegate_current=versions.delegate_current,
    )
