"""The RPC address of each server of this datacenter, by server id.

Gossip is the best source: it reports a moved server within moments. The Raft configuration follows
gossip, so its addresses are used only for servers that gossip does not list yet, for example after
a start. An address is never taken from what a caller claims about itself.

Gossip messages can be forged, however. So while a connection to a server is open, its address stays
the same, whatever gossip says.
"""

import logging
from collections.abc import Callable, Sequence

from registry.raft.messages import Configuration
from registry.server.peers.members import ServerMember, server_of
from registry.values.members import Member, MemberStatus
from registry.values.telemetry.publisher import Publisher

logger = logging.getLogger("registry.server")


class AddressBook:
    """The server addresses as this server knows them."""

    def __init__(self, datacenter: str, stored_name: Callable[[str], str] = str) -> None:
        """`stored_name` is the fallback of `name_of` for a server that gossip has not listed."""
        self._datacenter = datacenter
        self._stored_name = stored_name
        # Server id -> node name. Kept after the server leaves gossip, while Raft still lists it.
        self._names: dict[str, str] = {}
        self._ids: dict[str, str] = {}  # by member name; without members that have left
        self._claimants: dict[str, dict[str, ServerMember]] = {}  # the same members, by id and name
        self._holders: dict[str, ServerMember] = {}  # server id -> the member that owns the id
        self._configured: dict[str, str] = {}
        # By server id, one address per open connection: a new one may open before the old one ends.
        self._connected: dict[str, list[str]] = {}
        self._reported: dict[str, list[str]] = {}  # by server id: names in the last logged conflict
        #: Publishes the id of a server whose address may have changed.
        self.changes = Publisher[str]()

    def name_of(self, server_id: str) -> str:
        """The server's node name, for logs and errors."""
        return self._names.get(server_id) or self._stored_name(server_id)

    def address_of(self, server_id: str) -> str:
        """The address as "ip:port"; "" if the server is unknown."""
        return self.connected_address(server_id) or next(iter(self.addresses_of(server_id)), "")

    def addresses_of(self, server_id: str) -> list[str]:
        """Possible addresses of the server, the most likely first."""
        holder = self._holders.get(server_id)
        gossiped = "" if holder is None else holder.rpc_address
        found = (self.connected_address(server_id), gossiped, self._configured.get(server_id))
        return list(dict.fromkeys(address for address in found if address))

    def has_moved_to(self, server_id: str, address: str) -> bool:
        """Whether the Raft configuration lists the server at another address than this one."""
        return self._configured.get(server_id, address) != address

    def connected_address(self, server_id: str) -> str:
        """The address of the open connection to the server, or "" if there is none."""
        return self._connected.get(server_id, [""])[-1]

    def connected(self, server_id: str, address: str) -> None:
        """Record that a connection to the server was opened at this address."""
        self._connected.setdefault(server_id, []).append(address)

    def disconnected(self, server_id: str, address: str) -> None:
        """Record that a connection ended. The server's address comes from gossip again."""
        self._connected[server_id].remove(address)
        if not self._connected[server_id]:
            del self._connected[server_id]
        if address != self.address_of(server_id):
            self.changes.publish(server_id)

    def member_changed(self, member: Member) -> None:
        """Update the addresses after a gossip member has changed."""
        changed = []
        if former_id := self._ids.pop(member.name, None):
            changed.append(former_id)
            del self._claimants[former_id][member.name]
        server = server_of(member)
        if server is not None and server.datacenter == self._datacenter and server.id:
            changed.append(server.id)
            if not server.status.is_gone:
                self._ids[member.name] = server.id
                self._claimants.setdefault(server.id, {})[member.name] = server
        for server_id in dict.fromkeys(changed):
            self._update(server_id)

    def configure(self, configuration: Configuration) -> None:
        """Use the addresses of a new Raft configuration."""
        before = self._configured
        self._configured = {server.id: server.address for server in configuration.servers}
        for server_id in before | self._configured:
            if before.get(server_id) != self._configured.get(server_id):
                self._update(server_id)

    def _update(self, server_id: str) -> None:
        claimants = list(self._claimants.get(server_id, {}).values())
        alive = [member for member in claimants if member.status is not MemberStatus.FAILED]
        if claimants:
            self._holders[server_id] = self._choose(server_id, alive or claimants)
            self._names[server_id] = self._holders[server_id].name
        else:
            self._claimants.pop(server_id, None)
            self._holders.pop(server_id, None)
            if server_id not in self._configured:
                self._names.pop(server_id, None)
        names = sorted(member.name for member in alive)
        if len(alive) > 1 and self._reported.get(server_id) != names:
            self._report(server_id, alive)
            self._reported[server_id] = names
        elif len(alive) <= 1:
            self._reported.pop(server_id, None)
        self.changes.publish(server_id)

    def _choose(self, server_id: str, claimants: Sequence[ServerMember]) -> ServerMember:
        """Choose the member that owns the id if several claim it.

        All servers must choose the same one: the member at the address in the Raft configuration,
        else the one that was chosen before.
        """
        configured = self._configured.get(server_id)
        known = self._holders.get(server_id)
        known_name = None if known is None else known.name
        return min(claimants, key=lambda m: (m.rpc_address != configured, m.name != known_name))

    def _report(self, server_id: str, alive: Sequence[ServerMember]) -> None:
        holder = self._holders[server_id]
        others = [f"{m.name} at {m.rpc_address}" for m in alive if m.name != holder.name]
        logger.error(
            "two servers have the same id, so one of them is probably a copy of the other's disk; "
            "stop the copy, and empty its data directory before it joins: id=%s accepted=%s "
            "ignored=%s",
            server_id,
            f"{holder.name} at {holder.rpc_address}",
            ", ".join(others),
        )
