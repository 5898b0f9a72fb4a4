"""The backend of a client agent: sends every read and write to a server.

An agent keeps using one server, which reuses the connection and keeps reads from jumping between
servers. It changes servers when that one fails, and at random intervals, so that new and restarted
servers get their share. A busy agent whose requests mostly need the leader changes to the leader,
because a follower would only forward them.

When a request fails:

* If it was not sent, or is safe to repeat, it is retried at the next server. Otherwise a lost
  answer raises `OutcomeUnknown` (R-66).
* If no server answers, it waits up to the hold time (`rpc_hold_timeout`) and raises `NoLeader`.
* A server's `NoLeader` is not retried, because that server has already waited for a leader. The
  exception is `NotServing`.
* If a rate limit refuses it, it tries the next server, with growing pauses, for the hold time.
* If the server is overloaded, only the agent's own calls are retried, because retries add load.

A server without a leader still answers stale reads, so no error tells the agent to switch servers.
Instead, the views' subscription notices the missing leader and moves these reads to another server
(`needs_leader_status`, `move_stale_waits`).
"""

import asyncio
import logging
import random
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, override

from registry.agent.protocols import Backend
from registry.agent.rate_limit import RateLimit
from registry.calls.base import Call, validate_receiver, with_token
from registry.calls.cluster import FactsCall
from registry.calls.credentials import KeysCall
from registry.calls.datacenters import DatacentersCall, DatacenterServers
from registry.calls.state import CommandCall, QueryCall
from registry.errors import (
    ConnectionLost,
    LeaderRateLimited,
    NoLeader,
    NotServing,
    OutcomeUnknown,
    Overloaded,
    RateLimited,
    RegistryError,
    Rejected,
    Unreachable,
    WaitedTooLong,
)
from registry.rpc.connection import Connection
from registry.rpc.pool import Pool
from registry.runtime.backoff import Backoff
from registry.runtime.fairness.call_budget import CallBudget
from registry.runtime.fairness.flow_keys import current_caller
from registry.runtime.supervisor import supervise
from registry.runtime.tasks import is_set_within
from registry.server.datacenters import RemoteBackend
from registry.server.peers.call_timeouts import CallTimeouts
from registry.server.peers.connection_rules import KEYS_NEED_KEY
from registry.server.peers.fair_calls import FairTarget
from registry.server.peers.forwarder import Hold
from registry.server.peers.server_list import ServerList
from registry.state.base import Command, Query, ReadOptions, ReadResult, Refused
from registry.values.telemetry.publisher import Publisher

logger = logging.getLogger("registry.agent.client")


#: An agent changes its server after a random time in this range, in seconds.
REBALANCE_S = (120.0, 180.0)

#: An agent is busy if, within `BUSY_WITHIN_S`, it sends `BUSY_REQUESTS` more requests that need the
#: leader than stale or blocking reads. A busy agent connects to the leader directly. At that rate a
#: leader can serve only a few hundred agents, which bounds its connections.
BUSY_REQUESTS, BUSY_WITHIN_S = 200, 10.0

#: Pause before a new round after all servers have failed. News from gossip ends the pause early.
RETRY_S = 0.1

#: Pauses between the retries of a request that was refused by a rate limit.
AFTER_RATE_LIMIT = Backoff(0.2, 1.0)

#: Allowance for the network, on top of the hold time.
_NETWORK_S = 1.0

#: How many blocking reads per second are resent after a switch of servers, so as not to flood the
#: new server.
_MOVES_PER_S = 1000


class _ServerSwitched(Exception):
    """Signals that the agent has switched servers, so a blocking read must be sent again."""


class _RelayedBackend(RemoteBackend):
    """Sends all messages of one call through one server. The other datacenter keeps the rest of a
    long answer only for that server's connection."""

    def __init__(self, datacenter: str, client: ClientBackend) -> None:
        super().__init__(datacenter, client.ask)
        self._client = client

    @override
    async def ask[T](self, call: Call[T], token: str = "") -> T:
        relay = partial(self._client.ask, last_server=[])
        return await RemoteBackend(self._datacenter, relay).ask(call, token)


class ClientBackend:
    """Implements `registry.agent.protocols.Backend` over RPC; `run` owns the connections."""

    def __init__(
        self,
        pool: Pool,
        *,
        hold_timeout_s: float = 7.0,
        rate: float = -1,
        burst: int = 1000,
        rng: random.Random | None = None,
        count: Callable[[str], None],
    ) -> None:
        """`rate` and `burst` limit the requests of this agent (`limits.rpc_rate`).

        `count(name)` is called to increment the metric `name`.
        """
        self._pool = pool
        self._calls = CallBudget()
        self._timeouts = CallTimeouts()
        self._count = count
        self._hold_timeout_s = hold_timeout_s
        self._random = rng or random.Random()
        self.servers = ServerList(self._random)
        self.limit = RateLimit(rate, burst, time.monotonic)
        self._changed = asyncio.Event()
        self._busy = asyncio.Event()
        self._leader_requests = 0
        self._counted_until_s = 0.0
        self._gossip_servers: Sequence[str] = ()
        self._alive: Sequence[str] = ()
        self._failed: Sequence[str] = ()
        #: The blocking stale reads, by server.
        self._stale_waits: dict[str, dict[asyncio.Timeout, None]] = {}
        #: Asks the views to check that the current server has a leader. Published when a blocking
        #: stale read starts, and when a server answers without a leader.
        self.needs_leader_status = Publisher[None]()
        #: The highest index that any read of this datacenter has returned.
        self.highest_index = 0

    async def run(self) -> None:
        """Maintain connections and change servers at intervals, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._pool.run(), name="rpc-pool")
            group.create_task(supervise(self._use_leader_if_busy), name="use-leader")
            while True:
                await asyncio.sleep(self._random.uniform(*REBALANCE_S))
                self.servers.rebalance()

    def _count_leader_requests(self, change: int) -> None:
        if (now_s := time.monotonic()) >= self._counted_until_s:
            self._leader_requests, self._counted_until_s = 0, now_s + BUSY_WITHIN_S
        self._leader_requests += change
        if self._leader_requests == BUSY_REQUESTS:
            self._busy.set()

    async def _use_leader_if_busy(self) -> None:
        while True:
            await self._busy.wait()
            self._busy.clear()
            with suppress(RegistryError, TimeoutError):
                async with asyncio.timeout(BUSY_WITHIN_S):
                    leader = await self._leader_known_to(await self.wait_for_server())
                    # Ask the leader too, to be sure that this agent can reach it.
                    is_listed = leader in self.servers.servers
                    if is_listed and await self._leader_known_to(leader) == leader:
                        self.servers.prefer(leader)
            await asyncio.sleep(BUSY_WITHIN_S)

    async def _leader_known_to(self, server: str) -> str:
        return (await FactsCall().send(await self._pool.connect(server))).leader_address

    async def stay_connected(self) -> None:
        """Keep a connection open, over which the servers can ping this agent if gossip fails."""
        failures = 0
        while True:
            server = await self.wait_for_server()
            ended = asyncio.Event()
            try:
                (await self._pool.connect(server)).when_ended(ended.set)
            except Unreachable:
                self.server_failed(server)
                failures += 1
                if failures >= len(self.servers):
                    self._gossip_servers = [*self._alive, *self._failed]
                    self._update()
                    await is_set_within(self._changed, self._retry_in_s())
                    failures = 0
            else:
                failures = 0
                await ended.wait()

    def _retry_in_s(self) -> float:
        """Return the pause after all servers have failed: the time until one may be redialled."""
        return max(RETRY_S, min(map(self._pool.retry_in, self.servers.servers), default=0))

    def set_servers(self, addresses: Sequence[str], failed: Sequence[str] = ()) -> None:
        """Set the addresses ("ip:port" for RPC) of the servers that gossip reports as alive.

        Call this after every change. Servers that we are connected to stay in the list until the
        connection is lost, in case gossip is wrong. The `failed` ones are tried if no other
        answers, also after gossip has forgotten all servers.
        """
        self._alive, self._failed = addresses, failed if addresses or failed else self._failed
        self._gossip_servers = self._alive or self._failed
        self._update()

    def _update(self) -> None:
        others = set(self.servers.servers).difference(self._gossip_servers)
        answering = [server for server in sorted(others) if self._pool.is_connected(server)]
        for gone in others.difference(answering):
            self._pool.forget(gone)
        if self.servers.update([*self._gossip_servers, *answering]):
            self._wake_requests()

    def server_is_alive(self, address: str) -> None:
        """Retry an unreachable server at once, because gossip has just reported it as alive."""
        self._pool.revive(address)
        self._wake_requests()

    def is_connected(self) -> bool:
        """Whether a connection to any server is open."""
        return any(map(self._pool.is_connected, self.servers.servers))

    async def wait_for_server(self) -> str:
        """Return the address of the current server, as soon as gossip has reported one."""
        while (server := self.servers.current) is None:
            await self._changed.wait()
        return server

    # Backend

    async def write[T](self, command: Command[T], token: str = "") -> T | Refused:
        self._count_leader_requests(1)
        return await self.ask(CommandCall(command=command), token)

    async def read[T](
        self, query: Query[T], options: ReadOptions, token: str = ""
    ) -> ReadResult[T]:
        self._count_leader_requests(-1 if options.mode == "stale" or options.min_index else 1)
        result = await self.ask(QueryCall(query=query, options=options), token)
        self.highest_index = max(self.highest_index, result.index)
        if not result.known_leader:
            self.needs_leader_status.publish(None)
        return result

    def statistics(self) -> dict[str, dict[str, str]]:
        servers = self.servers.servers
        known = len({*self._alive, *filter(self._pool.is_connected, servers)})
        return {
            "consul": {
                "acl": "disabled",
                "known_servers": str(known),
                "server": "false",
            }
        }

    # Other datacenters: `registry.agent.protocols.Datacenters`

    def path(self, name: str) -> Backend:
        """Return a backend for a datacenter. Its calls raise `NoPath` if `name` is unknown."""
        return _RelayedBackend(name, self)

    async def known(self) -> list[DatacenterServers]:
        return await self.ask(DatacentersCall())

    # Asking servers

    async def ask[T](
        self, call: Call[T], token: str = "", *, last_server: list[str] | None = None
    ) -> T:
        """Send a call to a server, with retries, and return the answer.

        Calls that share the list `last_server` stay with one server, as long as it answers.
        """
        self._count("client.rpc")
        try:
            self.limit.take()
        except Overloaded:
            self._count("client.rpc.exceeded")
            raise
        refusal: Overloaded | NotServing | None = None
        hold = Hold(self._hold_timeout_s, self._random, lambda: refusal or self._pool.no_leader())
        limit_s = call.takes_s + self._hold_timeout_s + _NETWORK_S
        failed = refusals = 0
        first_choice = list(last_server or ())
        while True:
            changed = self._changed
            server = first_choice.pop() if first_choice else self.servers.current
            if server is None or failed >= len(self.servers):
                if server is None:
                    self._count("client.rpc.failed")
                await hold.spend(changed.wait(), at_most_s=self._retry_in_s() if server else None)
                failed = 0
                continue
            if last_server is not None:
                last_server[:] = [server]
            connection = self._pool.open_connection(server)
            try:
                if connection is None:
                    connection = await hold.spend(self._pool.connect(server))
                assert connection is not None, "without a limit of its own, it returns or raises"
                if isinstance(call, KeysCall) and call.key and not connection.has_gossip_key:
                    raise Rejected(KEYS_NEED_KEY)
                validate_receiver(connection.peer, call.need)
                sent = call.send(with_token(FairTarget(connection, self._calls), token))
                answer = self._timeouts.wait(server, sent, limit_s)
                if _is_stale_blocking_read(call):
                    return await self._unless_server_switched(server, answer)
                return await answer
            except _ServerSwitched:
                continue
            except (RateLimited, WaitedTooLong) as error:
                self._count("client.rpc.failed")
                if isinstance(error, WaitedTooLong) and current_caller.get():
                    raise
                refusal = error
                refusals = refusals + 1
                await self._back_off(server, error, refusals, hold)
                continue
            except NotServing as error:
                self._count("client.rpc.failed")
                refusal = error
            except NoLeader:
                self._count("client.rpc.failed")
                # This server may be cut off from the others, so the next request uses another one.
                self.servers.failed(server)
                raise
            except Unreachable as error:
                self._count("client.rpc.failed")
                logger.debug("server is unreachable: server=%s error=%s", server, error)
            except (ConnectionLost, TimeoutError) as error:
                self._count("client.rpc.failed")
                why = str(error) or "no answer"
                # A server ends connections on purpose when it stops, or when a key is removed.
                was_announced = connection is not None and bool(connection.goodbye)
                is_routine = was_announced and call.repeatable and isinstance(error, ConnectionLost)
                level = logging.DEBUG if is_routine else logging.WARNING
                logger.log(level, "request to a server failed: server=%s error=%s", server, why)
                self.server_failed(server)
                if not call.repeatable:
                    reason = str(error) or f"no answer from {server} in {limit_s:g} s"
                    raise OutcomeUnknown(f"outcome unknown: {reason}") from error
                if isinstance(error, TimeoutError):
                    raise NoLeader from error  # no time is left for a retry
            self.server_failed(server)
            failed += 1

    async def _unless_server_switched[T](self, server: str, answer: Awaitable[T]) -> T:
        waits = self._stale_waits.setdefault(server, {})
        try:
            async with asyncio.timeout(None) as wait:
                waits[wait] = None
                self.needs_leader_status.publish(None)
                return await answer
        except TimeoutError:
            if wait.expired():
                raise _ServerSwitched from None
            raise
        finally:
            del waits[wait]
            if not waits:
                del self._stale_waits[server]

    @property
    def has_stale_waits(self) -> bool:
        return bool(self._stale_waits)

    def move_stale_waits(self) -> None:
        """Resend to the current server the blocking stale reads that wait at other servers.

        Call this only if the current server has a leader.
        """
        now_s = asyncio.get_running_loop().time()
        for server, waits in self._stale_waits.items():
            if server != self.servers.current:
                for count, wait in enumerate(waits):
                    if wait.when() is None:
                        wait.reschedule(now_s + count / _MOVES_PER_S)

    async def _back_off(self, server: str, refusal: Overloaded, refusals: int, hold: Hold) -> None:
        """Prepare the retry of a call that an overloaded server has refused.

        Switches to the next server, and pauses once all servers have refused. If switching cannot
        help, as with the leader's rate limit, it only pauses.
        """
        rounds = refusals
        rest = 0
        if not isinstance(refusal, LeaderRateLimited | WaitedTooLong):
            self.servers.failed(server)
            rounds, rest = divmod(refusals, len(self.servers) or 1)
        if not rest:
            await hold.spend(asyncio.sleep(AFTER_RATE_LIMIT.pause_s(rounds - 1, self._random)))

    async def connect(self, server: str) -> Connection:
        """Return the connection to one specific server. Raises `Unreachable`."""
        return await self._pool.connect(server)

    def server_failed(self, server: str) -> None:
        """Use the next server from now on."""
        self.servers.failed(server)
        if server not in self._gossip_servers:
            self._update()

    def _wake_requests(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()


def _is_stale_blocking_read(call: Call[Any]) -> bool:
    if not isinstance(call, QueryCall):
        return False
    return call.options.mode == "stale" and bool(call.options.min_index and call.options.wait_ms)
