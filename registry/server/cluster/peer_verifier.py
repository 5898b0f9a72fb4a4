"""Checks a gossip claim about a server before the Raft configuration follows it.

Any program that reaches the gossip port can claim that a server has joined, moved or left. A wrong
change can cost the cluster its quorum, so the leader checks the claim itself:

- A joining server must answer at its address, with its id. It must not belong to another cluster,
  as a server does that was left out of a recovery, or replaced in a takeover.
- A moved server must be reachable by Raft at its new address. `registry.server.peers.addresses`
  keeps the old address while the server answers there.
- A server that is to be removed must no longer answer. A server that leaves gracefully still
  answers, so it asks the leader itself to remove it (`Server.removed`).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from registry.calls.cluster import PeersAnswer
from registry.errors import RegistryError
from registry.raft.membership import AddLearner, ChangeAddress, ConfigChange
from registry.raft.messages import VotingRole
from registry.raft.shell.reports import FollowerView
from registry.rpc.connection import dial
from registry.rpc.security import RpcSecurity
from registry.rpc.stream import Hello
from registry.runtime.log_limiter import LogLimiter
from registry.runtime.tasks import task_group
from registry.server.cluster.split_brain_sides import is_of_other_side
from registry.server.consensus import ClusterConsensus
from registry.values.sizes.bounded_dict import BoundedDict
from registry.values.telemetry.publisher import Publisher

logger = logging.getLogger("registry.server.reconcile")

#: A follower that answered a heartbeat within this time is alive, whatever gossip says.
CONTACT_MAX_MS = 1000

#: The largest number of learners. Each one is sent the whole log, so forged ones are expensive.
LEARNERS_MAX = 16

#: How many servers are asked at the same time, and the time limit of each question. A server that
#: is starting may need a second try.
ASKED_MAX = 8
ANSWER_S = 2.0
TRIES = 2
RETRY_S = 1.0

#: Size limit of the lists of waiting and of verified servers. Dropping an entry is harmless,
#: because gossip reports the server again.
ENTRIES_MAX = 1024


def is_responding(follower: FollowerView | None) -> bool:
    """Return whether a follower answers the leader's heartbeats."""
    return follower is not None and follower.match > 0 and follower.silence_ms < CONTACT_MAX_MS


@dataclass(eq=False)
class PeerVerifier:
    """Verifies what gossip says about a server, before the Raft configuration is changed."""

    hello: Hello  # the greeting of this server
    consensus: ClusterConsensus
    #: Returns the address at which Raft is connected to a server, by id.
    connected_address: Callable[[str], str]
    #: Sends the question `raft.peers` to an address.
    ask: Callable[[str], Awaitable[PeersAnswer]]
    security: RpcSecurity | None = None

    def __post_init__(self) -> None:
        # Pairs of server id and address. The newest waiting pair is asked first, so that a real
        # server does not queue behind thousands of forged ones.
        self._found = BoundedDict[tuple[str, str], None](ENTRIES_MAX)
        self._waiting = BoundedDict[tuple[str, str], None](ENTRIES_MAX)
        self._arrived = asyncio.Event()
        self._log_limiter = LogLimiter(ASKED_MAX)
        #: Publishes a server's id when it answers for the first time.
        self.confirmed = Publisher[str]()

    def change_error(self, change: ConfigChange) -> str | None:
        """Why this change must not be made now, or None if it may."""
        if isinstance(change, AddLearner | ChangeAddress):
            return self._address_error(change)
        if is_responding(self.consensus.followers().get(change.id)):
            return "it still answers"
        return None

    def _address_error(self, change: AddLearner | ChangeAddress) -> str | None:
        wanted = (change.id, change.address)
        if wanted in self._found or change.id == self.hello.server_id:
            return None
        if isinstance(change, ChangeAddress):
            is_there = self.connected_address(change.id) == change.address
            return None if is_there else "raft is not connected there"
        servers = self.consensus.configuration.servers
        if sum(server.role is VotingRole.LEARNER for server in servers) >= LEARNERS_MAX:
            reason = f"there are {LEARNERS_MAX} learners already"
            self._log_refusal(change.address, reason)
            return reason
        self._waiting[wanted] = None
        self._arrived.set()
        return "it has not answered yet"

    async def run(self) -> None:
        """Connect to each new server that gossip reports and verify its id, until cancelled."""
        self._found.clear()
        self._waiting.clear()
        async with task_group() as group:
            for _ in range(ASKED_MAX):
                group.create_task(self._ask_waiting())

    async def _ask_waiting(self) -> None:
        while True:
            while not self._waiting:
                self._arrived.clear()
                await self._arrived.wait()
            (server_id, address), _ = self._waiting.popitem()
            if reason := await self._identity_error(server_id, address):
                self._log_refusal(address, reason)
            elif await self._may_join(address):
                self._found[server_id, address] = None
                self.confirmed.publish(server_id)

    def _log_refusal(self, address: str, reason: str) -> None:
        if self._log_limiter.allows(address):
            logger.warning("a server is kept out, because %s: address=%s", reason, address)

    async def _may_join(self, address: str) -> bool:
        """Whether the server can join. A member of another cluster would ignore this leader."""
        try:
            async with asyncio.timeout(ANSWER_S):
                answer = await self.ask(address)
        except RegistryError, TimeoutError:
            return True  # its identity was just verified, so do not delay its join
        if is_foreign := is_of_other_side(answer, self.consensus.cluster_id):
            reason = f"{answer.node} has the data of another cluster; see `registry status`"
            self._log_refusal(address, reason)
        return not is_foreign

    async def _identity_error(self, server_id: str, address: str) -> str | None:
        """Connect to `address`. Returns None if `server_id` answers there, else what went wrong."""
        for number in range(TRIES):
            await asyncio.sleep(number * RETRY_S)
            try:
                connection = await dial(
                    address, self.hello, timeout_s=ANSWER_S, security=self.security
                )
            except RegistryError as error:
                reason = f"its server port does not answer ({error})"
            else:
                connection.close()
                is_there = connection.peer.server_id == server_id
                return None if is_there else "another server answers at its address"
        return reason
