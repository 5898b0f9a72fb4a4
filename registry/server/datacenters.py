"""Other datacenters: lists them, and forwards requests to their servers.

The servers of all datacenters meet in the WAN pool, so each server knows the others and can forward
calls to them. A client agent is not in that pool. It sends its request to a server of its own
datacenter, which forwards it:

    client agent ──relay──> server here ──the call itself──> server there ──> its leader

Each datacenter has its own consensus: a write there changes only that datacenter. The remote answer
is returned unchanged, refusals and errors included.
"""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Protocol

import msgspec

from registry.calls.base import Call, validate_receiver, with_token
from registry.calls.datacenters import DatacenterServers, RelayCall
from registry.calls.state import CommandCall, QueryCall
from registry.errors import (
    ConnectionLost,
    NoLeader,
    NoPath,
    NotServing,
    OutcomeUnknown,
    RegistryError,
    TimedOut,
    Unavailable,
    Unreachable,
)
from registry.rpc.pool import Pool, RpcPoolSettings
from registry.rpc.stream import Hello
from registry.runtime.fairness.call_budget import CallBudget
from registry.server.peers.fair_calls import FairTarget
from registry.server.peers.members import ServerMember, server_of
from registry.server.peers.server_list import ServerList
from registry.state.base import Command, Query, ReadOptions, ReadResult, Refused
from registry.state.catalog.coordinates import NodeCoordinate
from registry.values.coordinates import Coordinate
from registry.values.fields.levels import Need
from registry.values.members import Member, MemberStatus

logger = logging.getLogger("registry.server")


#: Added to the time limit of a relayed call, for the network in both directions.
_WAY_S = 1.0

#: The longest pause before a server that gossip lists as alive is dialled again. The pool's pause
#: grows with an outage, and would keep a datacenter unreachable long after it is back.
_ALIVE_PAUSE_S_MAX = 1.0


class WanPool(Protocol):
    """The gossip pool of the servers of all datacenters. Members are named `node.datacenter`."""

    def members(self) -> Sequence[Member]:
        """All members, including those that failed or left recently."""
        ...

    def coordinate(self, name: str) -> Coordinate | None:
        """The network coordinate of a member, or None if it is unknown."""
        ...


@dataclass(eq=False)
class DatacenterClients:
    """Forwards calls to other datacenters. `run` owns the connections."""

    own: str  # the name of this datacenter
    node: str
    #: How long servers hold requests while they have no leader.
    hold_timeout_s: float
    #: Returns None while this server is not in the WAN pool.
    wan: Callable[[], WanPool | None]
    #: Called with the name of a counter to increment.
    increment: Callable[[str], None]
    settings: RpcPoolSettings | None = None

    def __post_init__(self) -> None:
        self._member_name = f"{self.node}.{self.own}"
        self._paths: dict[str, _Path] = {}
        self._tasks: asyncio.TaskGroup | None = None

    async def run(self) -> None:
        """Keep the connections open until cancelled."""
        try:
            async with asyncio.TaskGroup() as self._tasks:
                for path in self._paths.values():
                    self._tasks.create_task(path.connections.run())
                await asyncio.get_running_loop().create_future()
        finally:
            self._tasks = None

    def path(self, name: str) -> RemoteBackend | None:
        """The backend for another datacenter, or None if no server of it is known."""
        return RemoteBackend(name, self.relay) if self._servers_of(name) else None

    @property
    def count(self) -> int:
        """The number of known datacenters, including this one."""
        return len({self.own, *(server.datacenter for server in self._servers())})

    async def known(self) -> list[DatacenterServers]:
        """All datacenters with this one first, then the nearest first. Empty without a WAN pool."""
        if (pool := self.wan()) is None:
            return []
        found: dict[str, list[NodeCoordinate]] = {}
        for server in self._servers():
            node = server.name.removesuffix(f".{server.datacenter}")
            coord = pool.coordinate(server.name) or Coordinate()
            found.setdefault(server.datacenter, []).append(NodeCoordinate(node=node, coord=coord))
        shown = [DatacenterServers(name, tuple(nodes)) for name, nodes in sorted(found.items())]
        here = pool.coordinate(self._member_name)
        return nearest_first(shown, self.own, here or Coordinate())

    async def ask_others[T](self, call: Call[T], limit_s: float) -> dict[str, T | RegistryError]:
        """Ask all other datacenters at once. Return the answer or the error of each, by name."""

        async def answer_of(name: str) -> T | RegistryError:
            try:
                async with asyncio.timeout(limit_s):
                    return await RemoteBackend(name, self.relay).ask(call)
            except RegistryError as error:
                return error
            except TimeoutError:
                return TimedOut("no answer in time")

        names = [each.name for each in await self.known() if each.name != self.own]
        return dict(zip(names, await asyncio.gather(*map(answer_of, names)), strict=True))

    async def relay(self, call: RelayCall) -> bytes:
        """Forward a call to a server of another datacenter and return its answer.

        Raises `NoPath` if no server there is known, `Unavailable` if none can be reached,
        `OutcomeUnknown` if the answer was lost and the call is not repeatable, and the error in the
        answer, if any.
        """
        servers = self._servers_of(call.datacenter)
        if not servers or call.relayed == RelayCall.method:
            raise NoPath
        self.increment("rpc.cross-dc")
        path = self._path(call.datacenter)
        path.servers.update([server.rpc_address for server in servers])
        for server in servers:
            is_alive = server.status is MemberStatus.ALIVE
            if is_alive and path.connections.retry_in(server.rpc_address) > _ALIVE_PAUSE_S_MAX:
                path.connections.revive(server.rpc_address)
        limit_s = call.takes_s + self.hold_timeout_s + _WAY_S
        reasons = []
        for _ in servers:
            address = path.servers.current
            assert address is not None, "the list has one entry per server"
            try:
                async with asyncio.timeout(limit_s):
                    connection = await path.connections.connect(address)
                    validate_receiver(connection.peer, call.need)
                    return await FairTarget(connection, path.calls).call(call.relayed, call.content)
            except (Unreachable, NotServing) as error:
                reasons.append(str(error))
            except NoLeader:
                # This server may be cut off from the others, so the next call uses another one.
                path.servers.failed(address)
                raise
            except (ConnectionLost, TimeoutError) as error:
                reasons.append(str(error) or f"no answer from {address} in {limit_s:g} s")
                if not call.repeatable:
                    raise OutcomeUnknown(f"outcome unknown: {reasons[-1]}") from error
            logger.debug("no answer from another datacenter: server=%s error=%s", address, reasons)
            path.servers.failed(address)
        raise Unavailable("; ".join(reasons))

    def _servers(self) -> list[ServerMember]:
        found = () if (pool := self.wan()) is None else map(server_of, pool.members())
        return [server for server in found if server is not None and not server.status.is_gone]

    def _servers_of(self, datacenter: str) -> list[ServerMember]:
        """The live servers of a datacenter, or all if none is alive: gossip may be wrong."""
        found = [server for server in self._servers() if server.datacenter == datacenter]
        alive = [server for server in found if server.status is MemberStatus.ALIVE]
        return [] if datacenter == self.own else alive or found

    def _path(self, datacenter: str) -> _Path:
        if datacenter not in self._paths:
            # The greeting names the expected datacenter, to detect if the address now belongs to
            # another datacenter. The greeting has no server id, because this server is not a Raft
            # peer there.
            pool = Pool(Hello(datacenter, self._member_name), self.settings)
            path = _Path(pool, ServerList(random.Random()), CallBudget())
            self._paths[datacenter] = path
            if self._tasks is not None:
                self._tasks.create_task(path.connections.run(), name=f"rpc-pool-{datacenter}")
        return self._paths[datacenter]


class _Path(msgspec.Struct, frozen=True):
    connections: Pool
    servers: ServerList
    calls: CallBudget


def nearest_first(
    found: Iterable[DatacenterServers], own: str, here: Coordinate
) -> list[DatacenterServers]:
    """Sort by median round-trip time to the servers. The own datacenter is always first."""

    def away_s(each: DatacenterServers) -> float:
        if each.name == own:
            return -1.0
        return median(here.distance(server.coord) for server in each.servers)

    return sorted(found, key=lambda each: (away_s(each), each.name))


class _RelayTarget(msgspec.Struct):
    """A `CallTarget` that wraps each message of one call in a `RelayCall` to another datacenter.

    Only the first message may be repeated. Later messages fetch the next part of a long answer, so
    repeating one would skip the part that was lost.
    """

    datacenter: str
    relay: Callable[[RelayCall], Awaitable[bytes]]
    repeatable: bool
    waits_ms: int
    need: Need

    async def call(self, method: str, body: bytes) -> bytes:
        call = RelayCall(self.datacenter, method, body, self.repeatable, self.waits_ms, self.need)
        self.repeatable = False
        return await self.relay(call)


class RemoteBackend:
    """Another datacenter as a `agent.protocols.Backend`. Every method may raise `NoPath`."""

    def __init__(self, datacenter: str, relay: Callable[[RelayCall], Awaitable[bytes]]) -> None:
        self._datacenter = datacenter
        self._relay = relay

    async def ask[T](self, call: Call[T], token: str = "") -> T:
        waits_ms = int(call.takes_s * 1000)
        target = _RelayTarget(self._datacenter, self._relay, call.repeatable, waits_ms, call.need)
        return await call.send(with_token(target, token))

    async def write[T](self, command: Command[T], token: str = "") -> T | Refused:
        return await self.ask(CommandCall(command=command), token)

    async def read[T](
        self, query: Query[T], options: ReadOptions, token: str = ""
    ) -> ReadResult[T]:
        return await self.ask(QueryCall(query=query, options=options), token)

    def statistics(self) -> dict[str, dict[str, str]]:
        return {}
