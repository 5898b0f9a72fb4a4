"""Pauses the writes of a leader while its cluster has another leader, a *rival* (R-60).

A manual recovery and the servers that it has left out can each elect a leader. No rule can tell
which side the operator wants, so neither side stops: both refuse writes until one side is gone.

A leader asks only the servers that do not follow it, so a healthy cluster sends nothing. A stranger
must not pause a cluster. So an answer counts only from an address that is or was in the Raft
configuration, or over a connection that TLS or the gossip key has authenticated. The handshake
refuses the servers of a cluster that never was ours.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Final

from registry.calls.cluster import PeersAnswer
from registry.errors import RegistryError
from registry.raft.messages import Peer
from registry.raft.ready import RaftRole, RoleChange
from registry.runtime.tasks import is_set_within
from registry.server.cluster.former_servers import FormerServers
from registry.server.cluster.peer_verifier import is_responding
from registry.server.cluster.sides import is_of_other_side
from registry.server.consensus import ClusterConsensus
from registry.server.peers.members import ServerMember

logger = logging.getLogger("registry.server.recovery")

#: The pause between two rounds of questions, and the time limit of a question.
PAUSE_S: Final = 2.0
ANSWER_S: Final = 2.0

#: A rival counts for this long after its last answer, to outlast a lost answer or an election.
MEMORY_S: Final = 5.0


@dataclass(eq=False, kw_only=True)
class Rivals:
    """Looks for another leader while this server leads."""

    consensus: ClusterConsensus
    #: The servers that the last recovery of this server has left out.
    former: FormerServers
    #: Returns the servers in gossip, whose claims anybody may have forged.
    servers: Callable[[], Iterable[ServerMember]]
    #: Returns whether each server that we dial must prove that it has our key or a certificate.
    authenticates: Callable[[], bool]
    #: Asks the server at an address for its cluster, and whether a majority confirms that it leads.
    ask: Callable[[str], Awaitable[PeersAnswer]]
    #: Called when `name` has become empty, or is no longer empty.
    on_change: Callable[[], None]

    def __post_init__(self) -> None:
        #: The node name of the rival, or "" if there is none.
        self.name = ""
        #: The answers of the other side in the last round, by address.
        self.other_side: dict[str, PeersAnswer] = {}
        self._heard_at_s = 0.0
        self._elected = asyncio.Event()

    def role_changed(self, change: RoleChange) -> None:
        if change.role is RaftRole.LEADER:
            self._elected.set()

    async def run(self) -> None:
        """Ask in rounds, until cancelled."""
        while True:
            self._elected.clear()
            # A log engine admits only one leader, and a recovery always continues on Raft.
            if self.consensus.is_leader and not self.consensus.configuration.era.engine:
                self.other_side = await self._round()
            else:
                self.other_side = {}
            if self.name and time.monotonic() > self._heard_at_s + MEMORY_S:
                logger.info("the other leader no longer answers: leader=%s", self.name)
                self.name = ""
                self.on_change()
            is_due = self.consensus.is_leader or self.name
            await is_set_within(self._elected, PAUSE_S if is_due else None)

    async def _round(self) -> dict[str, PeersAnswer]:
        asked = self._suspects()
        answers = await self._ask_each(asked)
        # The rival may have joined the other side later, and be known only there.
        named = {(it.id, it.address) for each in answers.values() for it in each.peers}
        return answers | await self._ask_each(sorted(named.difference(asked, self._own_side())))

    async def _ask_each(self, servers: list[tuple[str, str]]) -> dict[str, PeersAnswer]:
        answers = await asyncio.gather(*map(self._ask_one, servers))
        return {at: each for (_, at), each in zip(servers, answers, strict=True) if each}

    def _own_side(self) -> list[tuple[str, str]]:
        """The ids and addresses of this leader and of the servers that follow it."""
        followers = self.consensus.followers()
        return [
            (each.id, each.address)
            for each in self.consensus.configuration.servers
            if each.id == self.consensus.server_id or is_responding(followers.get(each.id))
        ]

    def _suspects(self) -> list[tuple[str, str]]:
        """The ids and addresses of the servers that may be on another side."""
        known: list[Peer] = [*self.consensus.configuration.servers, *self.former.current()]
        found = {(each.id, each.address) for each in known}
        if self.authenticates():
            found |= {(it.id, it.rpc_address) for it in self.servers() if not it.status.is_gone}
        own = self._own_side()
        ids, addresses = {each[0] for each in own}, {each[1] for each in own}
        return sorted(each for each in found if each[0] not in ids and each[1] not in addresses)

    async def _ask_one(self, server: tuple[str, str]) -> PeersAnswer | None:
        """Note the server if it is a rival. Returns its answer if it is on another side."""
        server_id, address = server
        try:
            async with asyncio.timeout(ANSWER_S):
                answer = await self.ask(address)
        except RegistryError, TimeoutError:
            return None
        if answer.server_id != server_id or not is_of_other_side(answer, self.consensus.cluster_id):
            return None
        if answer.leads:
            self._heard_at_s = time.monotonic()
            is_new = not self.name
            self.name = answer.node or address
            if is_new:
                text = "refusing writes, because there are two leaders; see `registry status`"
                logger.error("%s: other=%s", text, self.name)
                self.on_change()
        return answer
