"""The interfaces through which the parts of an agent reach servers, members and permissions."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Protocol

from registry.acl.permissions import Permissions
from registry.calls.base import Call
from registry.calls.datacenters import DatacenterServers
from registry.state.base import Command, Query, ReadOptions, ReadResult, Refused
from registry.values.coordinates import Coordinate
from registry.values.encryption.fingerprints import Fingerprints
from registry.values.encryption.gossip_keys import KeyOperation, PoolKeys
from registry.values.members import Member


class Backend(Protocol):
    """Executes reads and writes of the replicated state, on this server or through RPC.

    Each request names its token; "" is anonymous. With access control, each request may raise
    `PermissionDenied` or `TokenNotFound`.
    """

    async def write[T](self, command: Command[T], token: str) -> T | Refused:
        """Return the command's result after it is committed and applied.

        A `Refused` is returned, not raised. Raises `NoLeader`, `Overloaded`, `TooLarge`,
        `OutcomeUnknown`, `TimedOut`.
        """
        ...

    async def read[T](self, query: Query[T], options: ReadOptions, token: str) -> ReadResult[T]:
        """Read with the requested consistency. Blocks until the index exceeds `options.min_index`.

        Raises `NoLeader`. Cancelling this call (the client disconnected) ends a blocking read at
        once.
        """
        ...

    async def ask[T](self, call: Call[T], token: str) -> T:
        """Return the answer of a server, or of the leader if only it can answer.

        Raises `NoLeader` if none answers, and the errors that the call's class documents.
        """
        ...

    def statistics(self) -> dict[str, dict[str, str]]:
        """Return the blocks "consul", "raft", "runtime" … of Stats in `/v1/agent/self`."""
        ...


class Membership(Protocol):
    """The gossip pools of this agent. The implementation binds the serf ports."""

    def members(self, *, wan: bool = False) -> list[Member]: ...
    def local_member(self) -> Member: ...
    def coordinate(self) -> Coordinate:
        """Return this node's network coordinate, or the origin before the first measurement."""
        ...

    def statistics(self, *, wan: bool = False) -> dict[str, str]:
        """Return the block "serf_lan" or "serf_wan" of Stats; empty if this agent is not in the
        pool."""
        ...

    async def join(self, address: str, *, wan: bool = False) -> int:
        """Contact one address and return the number of nodes reached. Raises `Unavailable`."""
        ...

    async def follow(self, addresses: Sequence[str]) -> int:
        """Join servers of another cluster, if no server of this client agent's cluster is alive.

        Returns the number of nodes reached.
        """
        ...

    async def force_leave(self, node: str, *, prune: bool = False, wan: bool = False) -> None:
        """Mark a failed member as left. Raises `NotFound` if no member has that name."""
        ...

    async def fingerprints(self) -> dict[str, Fingerprints]:
        """Ask all members of the datacenter. Returns the answers that came in time, by node."""
        ...

    async def keys(
        self, operation: KeyOperation, key: bytes = b"", *, relay_factor: int = 0, token: str = ""
    ) -> list[PoolKeys]:
        """List, install, use or remove a gossip key in each pool of this agent, the WAN pool first.

        Empty if gossip is not encrypted. A client agent asks a server, with `token`.
        """
        ...


class Datacenters(Protocol):
    """Access to other datacenters. Their names are in lower case."""

    def path(self, name: str) -> Backend | None:
        """Return the backend of another datacenter, or None if the datacenter is unknown.

        A client agent does not know the datacenters: it returns a backend that may raise `NoPath`.
        """
        ...

    async def known(self) -> list[DatacenterServers]:
        """Return all datacenters, nearest first; empty if there is no WAN pool."""
        ...


class PermissionsSource(Protocol):
    """The permissions of tokens: `registry.agent.acl.resolver.TokenResolver`."""

    async def run(self) -> None: ...
    async def permissions(self, token: str, *, for_cache_hit: bool = False) -> Permissions: ...
    async def stale_permissions(
        self, token: str, *, for_cache_hit: bool = False
    ) -> Permissions: ...
    def following(
        self, token: str, permissions: Permissions, changed: Callable[[], None]
    ) -> AbstractContextManager[None]: ...
