"""Decides which members may join the pool. Checked for each alive message, and for each join.

Source: gossip.md, section 12.3.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TypeAlias

import msgspec

from registry.membership.agent_tags import (
    UNIQUE_IDS_SINCE,
    build_of,
    format_of,
    is_client,
    is_consul,
    read_any_server,
    read_server,
)
from registry.values.catalog import Service
from registry.values.members import Member, MemberStatus
from registry.values.wire.format import format_error

#: An error names at most this many members.
NAMES_MAX = 7

#: Returns why these members must not join, or None if they may.
MergeRules: TypeAlias = Callable[[Sequence[Member]], str | None]


class LanRules(msgspec.Struct, frozen=True, kw_only=True):
    """Accepts agents of one datacenter and segment. Two agents must not have the same id."""

    name: str
    node_id: str
    datacenter: str
    segment: str = ""
    #: Advice that is appended to the error when another member has this agent's node id.
    same_id_remedy: str = ""

    def __call__(self, members: Sequence[Member]) -> str | None:
        ids: dict[str, str] = {}
        for member in members:
            if (
                reason := _format_error(member)
                or self._id_error(member, ids)
                or self._place_error(member)
            ):
                return reason
        return None

    def _id_error(self, member: Member, ids: dict[str, str]) -> str | None:
        node_id = member.tags.get("id", "")
        if not node_id or member.status is MemberStatus.LEFT:
            return None
        if node_id == self.node_id and member.name != self.name:
            return _same_id(member, "this agent's ID") + self.same_id_remedy
        holder = ids.setdefault(node_id, member.name)
        if holder != member.name and _has_unique_id(member):
            return _same_id(member, f"member '{holder}'")
        return None

    def _place_error(self, member: Member) -> str | None:
        datacenter = member.tags.get("dc", "")
        belongs = is_client(member.tags) or read_any_server(member.tags) is not None
        if belongs and datacenter != self.datacenter:
            return f"Member '{member.name}' part of wrong datacenter '{datacenter}'"
        segment = member.tags.get("segment", "")
        if segment != self.segment:
            return (
                f"Member '{member.name}' part of wrong segment '{segment}'"
                f" (expected '{self.segment}')"
            )
        return None


def wan_merge_error(members: Sequence[Member]) -> str | None:
    """The rules of the WAN pool: it accepts servers of any datacenter."""
    for member in members:
        if reason := _format_error(member):
            return reason
        if read_any_server(member.tags) is None:
            return f"Member '{member.name}' is not a server"
    return None


def has_server(members: Iterable[Member]) -> bool:
    """Whether a server of this program is alive among the members."""
    return any(each.status is MemberStatus.ALIVE and read_server(each.tags) for each in members)


class ForeignServers(msgspec.Struct, frozen=True, kw_only=True):
    """Recognizes *foreign servers*, such as Consul's, and holds the error texts about them.

    They gossip like our servers but speak neither our RPC nor our Raft, so the two kinds must not
    share a pool.
    """

    #: Whether a member with these tags is a foreign server.
    has_tags: Callable[[Mapping[str, str]], bool]
    #: Whether a server's service in the catalog was registered by a foreign leader.
    has_service: Callable[[Service], bool]
    #: The error text for a refused join, with the placeholder `{names}`.
    refusal: str
    #: Log messages about a foreign server that entered the pool. The first is for a pool that has
    #: servers of ours, the second for a pool without. Both take `{name}` and `{address}`.
    beside_ours: str
    instead_of_ours: str

    def alive_in(self, members: Iterable[Member]) -> list[Member]:
        return [m for m in members if m.status is MemberStatus.ALIVE and self.has_tags(m.tags)]

    def was_one(self, own_tags: Mapping[str, str], pool: Iterable[Member]) -> bool:
        """Whether this agent used to be a foreign server: the pool lists one with our node id."""
        own_id = own_tags.get("id", "")
        return any(self.has_tags(m.tags) and m.tags.get("id") == own_id for m in pool)

    def pool_error(self, pool: Sequence[Member]) -> str | None:
        """Return an error text if the pool has live foreign servers and none of ours, else None.

        A pool that has both kinds is accepted. Otherwise a foreign server that came back could lock
        our servers out of their own pool.
        """
        names = sorted(server.name for server in self.alive_in(pool))
        if not names or has_server(pool):
            return None
        return self.refusal.format(names=", ".join(names[:NAMES_MAX]))


def _format_error(member: Member) -> str | None:
    if not is_consul(member.tags) and (error := format_error(format_of(member.tags))):
        return f"Member '{member.name}' {error}"
    return None


def _same_id(member: Member, whose: str) -> str:
    return f"Member '{member.name}' has conflicting node ID '{member.tags['id']}' with {whose}"


def _has_unique_id(member: Member) -> bool:
    try:
        return build_of(member.tags) >= UNIQUE_IDS_SINCE
    except ValueError:
        return False
