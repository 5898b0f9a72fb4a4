"""Keeps the members of another cluster out of the pool.

Two clusters may share a datacenter name, and a reused address or a wrong join could merge their
pools. So each member has its cluster's id in a tag, and members with another id are refused.
Members without the tag are always accepted. For another datacenter, or while this member has no id,
the expected id is taken from that datacenter's live servers.

A server gets its id from its state. A client agent adopts the first id that it meets, so it never
links two clusters. It switches only when no server of its cluster is alive (`_follows`).

Source: gossip.md, section 12.3.
"""

import math
from collections.abc import Container, Sequence

from registry.membership.addresses import format_address
from registry.membership.agent_tags import (
    cluster_of,
    is_client,
    is_server,
    with_cluster,
)
from registry.membership.serf.context import SerfContext
from registry.membership.serf.gone_members import GoneMembers
from registry.membership.serf.messages import encode_tags
from registry.runtime.log_limiter import LogLimiter
from registry.values.members import Member, MemberStatus
from registry.values.sizes.bounded_dict import BoundedDict

#: A client agent that searches for new servers stays in its cluster for this long after a state
#: exchange with one of its own servers. If it had marked that server as dead, the server has time
#: to refute.
REFUTATION_MS = 5000

#: The most refused members that are logged per minute. Each is logged once in that minute.
LOGGED_MAX = 32

#: The most servers of other clusters that are remembered. The oldest is dropped.
REFUSED_SERVERS_MAX = 16

_REMEDY = "to move a client agent, stop it and delete the file cluster-id in its data directory"


class ClusterFilter:
    def __init__(self, context: SerfContext, gone: GoneMembers) -> None:
        self._context = context
        self._gone = gone
        self._log_limiter = LogLimiter(LOGGED_MAX, clock=lambda: context.now_ms / 1000)
        #: Datacenter -> a server that was alive at the last lookup, cached to save a search.
        self._witnesses: dict[str, str] = {}
        #: Whether this agent has taken part in a join, or has seen its own name in a peer's list.
        self._is_invited = False
        self._has_live_server_until_ms = -math.inf
        #: True while a client agent joins through `retry_join` or `join` in search of new servers.
        self.accepts_new_servers = False
        #: Servers that name this datacenter but another cluster, by address. They may have stopped.
        self.refused_servers = BoundedDict[str, Member](REFUSED_SERVERS_MAX)

    @property
    def _own(self) -> str:
        return cluster_of(self._context.tags)

    def enter(self, cluster: str) -> None:
        """Announce this member's cluster, and forget the members of other clusters."""
        context = self._context
        tags = with_cluster(context.tags, cluster)
        if tags == context.tags:
            return
        context.lower.update_meta(encode_tags(tags))
        context.tags = tags
        self._remember_refused(list(context.members))
        for member in list(context.members):
            if self._is_local(member) and cluster_of(member.tags) not in ("", cluster):
                context.lower.expel(member.name)
                self._gone.prune(member.name)

    def state_error(self, members: Sequence[Member], *, join: bool) -> str | None:
        """Check the members in a peer's state. Return an error if they are of another cluster."""
        context = self._context
        self._is_invited |= join or any(member.name == context.name for member in members)
        alive = [each for each in members if each.status is MemberStatus.ALIVE]
        # The sender lists itself first, and only that entry is certain to be current.
        if self._own and is_client(context.tags) and members and _is_live_server(members[0]):
            self._server_met(members[0], alive)
        return self._members_error(alive)

    def alive_error(self, member: Member) -> str | None:
        """Return an error text if this newly announced member is of another cluster, else None."""
        return self._members_error([member])

    def _members_error(self, members: Sequence[Member]) -> str | None:
        context = self._context
        named = [each for each in members if cluster_of(each.tags) and each.name != context.name]
        if named and not (self._own or self._is_invited or len(context.members) > 1):
            # We have joined no pool yet, so this gossip was meant for a previous owner of our
            # address. Do not adopt its cluster.
            return f"Member '{named[0].name}' is part of a cluster that this agent has not joined"
        if is_client(context.tags) and not self._own:
            self._enter_first([each for each in named if self._is_local(each)])
        changed = {each.name for each in named if self._has_changed_cluster(each)}
        expected: dict[str, str] = {}
        for member in named:
            if member.name in changed and member is not members[0]:
                # This member's cluster id may be outdated: only the sender's own entry is current.
                continue
            if (datacenter := _datacenter(member)) not in expected:
                expected[datacenter] = self._expected(datacenter, ignored=changed)
            if expected[datacenter] not in ("", cluster_of(member.tags)):
                self._remember_refused(members)
                return self._refusal(member, expected[datacenter])
        return None

    def _remember_refused(self, members: Sequence[Member]) -> None:
        for member in filter(_is_live_server, members):
            if self._is_local(member) and cluster_of(member.tags) != self._own:
                self.refused_servers[_address(member)] = member

    def _expected(self, datacenter: str, ignored: Container[str]) -> str:
        """Return the cluster id that members of this datacenter must have, or "" for any."""
        context = self._context
        if self._own and datacenter == context.tags.get("dc"):
            return self._own

        def is_witness(member: Member) -> bool:
            is_there = _datacenter(member) == datacenter and member.name not in ignored
            return is_there and _is_live_server(member)

        witness = context.members.get(self._witnesses.pop(datacenter, ""))
        if witness is None or not is_witness(witness):
            witness = next(filter(is_witness, context.members.servers()), None)
        if witness is None:
            return ""
        if len(self._witnesses) < len(context.members):
            self._witnesses[datacenter] = witness.name
        return cluster_of(witness.tags)

    # How a client agent chooses its cluster.

    def _enter_first(self, members: Sequence[Member]) -> None:
        if members:
            servers = [each for each in members if is_server(each.tags)]
            self.enter(cluster_of((servers or members)[0].tags))

    def _server_met(self, server: Member, members: Sequence[Member]) -> None:
        """Handle a push/pull from `server`, and switch to its cluster if ours is gone.

        `members` are the members that `server` lists as alive.
        """
        context = self._context
        new = cluster_of(server.tags)
        if new == self._own:
            self._has_live_server_until_ms = context.now_ms + REFUTATION_MS
        elif self._is_local(server) and self._follows(members):
            context.note(
                f"no server of this agent's cluster is alive, following {server.name}",
                cluster=new,
                was=self._own,
            )
            self.enter(new)

    def _follows(self, members: Sequence[Member]) -> bool:
        """Whether this client agent should switch to the cluster of `members`.

        No server of its current cluster may be alive. In addition, either the agent is searching
        for new servers, or a server in `members` has taken over the name and address of an old
        server.
        """
        context = self._context
        known = context.settings.known_servers
        servers = filter(_is_live_server, members)
        replaced = {each.name for each in servers if known.get(each.name) == _address(each)}
        if any(_is_live_server(each) and each.name not in replaced for each in context.members):
            return False
        if self.accepts_new_servers:
            return context.now_ms >= self._has_live_server_until_ms
        # An agent that has just started cannot know whether its other servers are alive, so it
        # switches only if all its servers were replaced.
        has_seen_servers = any(name in context.members for name in known)
        return bool(replaced) and (has_seen_servers or len(replaced) == len(known))

    # Helpers.

    def _is_local(self, member: Member) -> bool:
        return _datacenter(member) == self._context.tags.get("dc")

    def _has_changed_cluster(self, member: Member) -> bool:
        """Whether we know a member with this name and address, but with another cluster id."""
        known = self._context.members.get(member.name)
        if known is None or (known.address, known.port) != (member.address, member.port):
            return False
        return cluster_of(known.tags) not in ("", cluster_of(member.tags))

    def _refusal(self, member: Member, expected: str) -> str:
        context = self._context
        reason = (
            f"Member '{member.name}' at {_address(member)} is part of another cluster: its id is "
            f"{cluster_of(member.tags)}, but datacenter '{_datacenter(member)}' is {expected} here"
        )
        if is_client(member.tags) or is_client(context.tags):
            reason += f" ({_REMEDY})"
        if self._log_limiter.allows(reason):
            context.note(f"refused a member: {reason}")
        return reason


def _datacenter(member: Member) -> str:
    return member.tags.get("dc", "")


def _address(member: Member) -> str:
    return format_address((member.address, member.port))


def _is_live_server(member: Member) -> bool:
    """Whether the member is a server that is alive and names its cluster."""
    tags = member.tags
    return member.status is MemberStatus.ALIVE and is_server(tags) and bool(cluster_of(tags))
