"""Configurations (the lists of servers) and the changes between them (thesis, chapter 4).

A change adds or removes at most one voter, so any quorum before it overlaps with any quorum after
it. It names the configuration that it is based on, so that two operators do not undo each other's
changes (R-42). The rules that depend on a leader's state (commit index, reachable peers, progress
of a learner) are in `registry.raft.leader`; this module has those that need only the list.
"""

import hashlib
from collections.abc import Iterable

import msgspec

from registry.errors import Rejected, Unavailable
from registry.raft.invariants import InvariantViolated
from registry.raft.messages import (
    Configuration,
    Entry,
    LogGeneration,
    LogPosition,
    Peer,
    VotingRole,
)


class ChangeRejected(Rejected):
    """A membership change that is not allowed; the message says why."""

    def __init__(self, obstacle: str, *, server: str = "") -> None:
        """If one server is the cause, `server` is the subject of `obstacle`."""
        self.obstacle = obstacle
        self.server = server
        super().__init__(f"{server} {obstacle}" if server else obstacle)


class ChangePending(Unavailable):
    """An earlier entry must be committed first (R-41). Nothing was done, so a retry is safe."""


class PeerChange(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Fields of all changes: the server's id, and the index of the configuration that the change is
    based on. `force` allows a change after which no quorum would be reachable (R-42)."""

    id: str
    based_on: int
    force: bool = False


class AddLearner(PeerChange, tag="add-learner", frozen=True, kw_only=True):
    """Add a server as a learner: it receives the log, but does not vote until promoted (R-43)."""

    address: str


class Promote(PeerChange, tag="promote", frozen=True, kw_only=True):
    """Make a learner a voter."""


class Demote(PeerChange, tag="demote", frozen=True, kw_only=True):
    """Make a voter a learner."""


class Remove(PeerChange, tag="remove", frozen=True, kw_only=True):
    """Remove a server."""


class ChangeAddress(PeerChange, tag="change-address", frozen=True, kw_only=True):
    """Change the address of a server that has moved.

    Another server may still be listed at the new address, because two servers that swap addresses
    are updated one at a time. That is harmless: servers are identified by their ids.
    """

    address: str


ConfigChange = AddLearner | Promote | Demote | Remove | ChangeAddress


class Seal(msgspec.Struct, frozen=True, kw_only=True):
    """A request to migrate the log to the log engine `engine`, where it is called `name`. An empty
    `engine` means back to Raft."""

    based_on: int
    engine: str = ""
    name: str = ""


def new_cluster_id(servers: tuple[Peer, ...], former: str = "") -> str:
    """Derive the id of a new cluster from its first servers.

    `former` is hashed in too. After a manual recovery it is the old cluster id; for a new cluster
    it is the name of the log engine.

    All servers compute the same id independently. Two clusters never share an id, because a server
    that lost its disk has a new server id. Messages from another cluster are ignored (R-4).
    """
    digest = hashlib.sha256(former.encode() + b"\n" + msgspec.msgpack.encode(servers))
    return digest.hexdigest()[:16]


def voter_ids(configuration: Configuration) -> tuple[str, ...]:
    return tuple(s.id for s in configuration.servers if s.role is VotingRole.VOTER)


def find_server(configuration: Configuration, server_id: str) -> Peer | None:
    return next((s for s in configuration.servers if s.id == server_id), None)


def next_configuration(current: Configuration, change: ConfigChange) -> Configuration:
    """The configuration after `change`, without its index yet; `current` itself if nothing changes.

    Raises `ChangeRejected` if the change is based on another configuration or is not possible.
    """
    server = find_server(current, change.id)
    changed = _changed(server, change)
    if changed == server:
        return current
    _validate_basis(current, change)
    others = [s for s in current.servers if s.id != change.id]
    following = _sorted(others if changed is None else [*others, changed])
    if not voter_ids(following):
        raise ChangeRejected("is the last voter; promote another server first", server=change.id)
    return msgspec.structs.replace(following, log_generation=current.log_generation)


def sealed_configuration(current: Configuration, seal: Seal, at: LogPosition) -> Configuration:
    """Return the configuration to store in the migration entry at position `at`: the same servers,
    with the next log generation. Raises `ChangeRejected`."""
    _validate_basis(current, seal)
    log_generation = LogGeneration(
        current.log_generation.number + 1, seal.engine, seal.name, at, current.servers_index
    )
    return Configuration(current.servers, log_generation=log_generation)


def _validate_basis(current: Configuration, change: ConfigChange | Seal) -> None:
    if change.based_on != current.index:
        raise ChangeRejected(
            f"the configuration has changed since: it is {current.index}, "
            f"not {change.based_on}; look at it again and retry"
        )


def _changed(server: Peer | None, change: ConfigChange) -> Peer | None:
    """The server's new entry in the list after `change`; None if it is removed."""
    if isinstance(change, AddLearner):
        if server is None:
            return Peer(change.id, change.address, VotingRole.LEARNER)
        if server.address != change.address:
            raise ChangeRejected(
                f"is a member already, at {server.address}; change its address instead",
                server=change.id,
            )
        return server
    if isinstance(change, Remove):
        return None
    if server is None:
        raise ChangeRejected("is not a member; add it as a learner first", server=change.id)
    if isinstance(change, ChangeAddress):
        return msgspec.structs.replace(server, address=change.address)
    role = VotingRole.VOTER if isinstance(change, Promote) else VotingRole.LEARNER
    return msgspec.structs.replace(server, role=role)


def _sorted(servers: Iterable[Peer]) -> Configuration:
    return Configuration(tuple(sorted(servers, key=lambda s: s.id)))


def encode_configuration(configuration: Configuration) -> bytes:
    return msgspec.msgpack.encode(configuration)


def decode_configuration(entry: Entry) -> Configuration:
    """The configuration in a CONFIGURATION entry, with that entry's index."""
    try:
        value = msgspec.msgpack.decode(entry.data, type=Configuration)
    except msgspec.DecodeError as error:
        raise InvariantViolated("a configuration entry is unreadable", index=entry.index) from error
    return msgspec.structs.replace(value, index=entry.index)
