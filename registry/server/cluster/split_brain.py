"""Pauses the writes of a leader while its cluster has another leader: split brain (R-60).

A manual recovery and the servers that it has left out can each elect a leader. No rule can tell
which side the operator wants, so neither side stops: both refuse writes until one side is gone.

A recovery on a copy of a disk, as in a drill, makes two servers with one id. The recovered one
refuses writes while its *original* runs, even if that has no leader. It also gives way in gossip.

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
from registry.errors import RegistryError, TwoLeaders
from registry.raft.membership import find_server
from registry.raft.messages import Peer
from registry.raft.ready import RaftRole, RoleChange
from registry.runtime.tasks import is_set_within
from registry.server.cluster.former_servers import FormerServers
from registry.server.cluster.peer_verifier import is_responding
from registry.server.cluster.split_brain_sides import is_of_other_side
from registry.server.consensus import ClusterConsensus
from registry.server.peers.members import ServerMember

logger = logging.getLogger("registry.server.recovery")

#: The pause between two rounds of questions, and the time limit of a question.
PAUSE_S: Final = 2.0
ANSWER_S: Final = 2.0

#: Another leader counts for this long after its last answer, to outlast a lost answer or an
#: election.
MEMORY_S: Final = 5.0


@dataclass(eq=False, kw_only=True)
class SplitBrainGuard:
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
    #: Called when `conflict` has become empty, or is no longer empty.
    on_change: Callable[[], None]
    #: Stops this server's gossip, or resumes it.
    silence_gossip: Callable[[bool], None]

    def __post_init__(self) -> None:
        #: Why this server must refuse writes, as a clause with the other server's address, or "".
        self.conflict = ""
        #: The answers of the other side in the last round, by address.
        self.other_side: dict[str, PeersAnswer] = {}
        self._heard_at_s = 0.0
        self._elected = asyncio.Event()
        #: Whether this server's own original has answered since the conflict began.
        self._has_met_original = False
        #: Cleared from the election of a recently recovered leader until its first round has ended.
        self._has_asked = asyncio.Event()
        self._has_asked.set()
        self._elected_at_s = 0.0

    def role_changed(self, change: RoleChange) -> None:
        if change.role is RaftRole.LEADER:
            self._elected.set()
            self._elected_at_s = time.monotonic()
            if self.former.is_recent():
                self._has_asked.clear()

    async def wait_for_first_round(self) -> None:
        """Hold a new leader's first writes, since its side may be the one that was given up."""
        if not (self._has_asked.is_set() or self.conflict):
            await is_set_within(self._has_asked, self._elected_at_s + ANSWER_S - time.monotonic())

    async def run(self) -> None:
        """Ask in rounds, until cancelled."""
        while True:
            self._elected.clear()
            self.other_side = await self._round()
            if not self._elected.is_set():
                self._has_asked.set()
            if self._displaces_original():
                self.silence_gossip(True)
            if self.conflict and time.monotonic() > self._heard_at_s + MEMORY_S:
                logger.info("the other side no longer answers, so writes are accepted again")
                self.conflict = ""
                self._has_met_original = False
                self.silence_gossip(False)
                self.on_change()
            is_due = self.consensus.is_leader or self.conflict or self._originals()
            await is_set_within(self._elected, PAUSE_S if is_due else None)

    async def _round(self) -> dict[str, PeersAnswer]:
        asked = self._originals()
        # A log engine admits only one leader, and a recovery always continues on Raft.
        if self.consensus.is_leader and not self.consensus.configuration.log_generation.engine:
            asked |= self._suspects()
        if self._has_met_original:  # the conflict outlasts a restart of the original
            asked |= self._named_by(self.other_side)
        answers = await self._ask_each(sorted(asked))
        # The other leader may have joined the other side later, and be known only there.
        return answers | await self._ask_each(sorted(self._named_by(answers) - asked))

    def _named_by(self, answers: dict[str, PeersAnswer]) -> set[tuple[str, str]]:
        named = {(peer.id, peer.address) for answer in answers.values() for peer in answer.peers}
        return named.difference(self._own_side())

    def _originals(self) -> set[tuple[str, str]]:
        """The ids and former addresses of our servers that were recovered at another address."""
        return {
            (original.id, original.address)
            for original in self.former.originals
            if (server := find_server(self.consensus.configuration, original.id))
            and server.address != original.address
        }

    def _displaces_original(self) -> bool:
        """Whether the original's cluster works, and its gossip has this server in that place.

        Gossip gives a name to the same id at a new address, as soon as the old address is down.
        The original gets it back only from a server that is silent.
        """
        own = find_server(self.consensus.configuration, self.consensus.server_id)
        answers = self.other_side.values()
        if not (own and self._has_met_original and any(answer.leads for answer in answers)):
            return False
        alive = {(peer.id, peer.address) for answer in answers for peer in answer.candidates}
        return (own.id, own.address) in alive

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

    def _suspects(self) -> set[tuple[str, str]]:
        """The ids and addresses of the servers that may be on another side."""
        known: list[Peer] = [*self.consensus.configuration.servers, *self.former.current()]
        found = {(each.id, each.address) for each in known}
        if self.authenticates():
            found |= {(it.id, it.rpc_address) for it in self.servers() if not it.status.is_gone}
        own = self._own_side()
        ids, addresses = {each[0] for each in own}, {each[1] for each in own}
        return {each for each in found if each[0] not in ids and each[1] not in addresses}

    async def _ask_one(self, server: tuple[str, str]) -> PeersAnswer | None:
        """Note another leader or an original. Returns the answer of a server on another side."""
        server_id, address = server
        try:
            async with asyncio.timeout(ANSWER_S):
                answer = await self.ask(address)
        except RegistryError, TimeoutError:
            return None
        if answer.server_id != server_id or not is_of_other_side(answer, self.consensus.cluster_id):
            return None
        if server in self._originals():
            self._has_met_original |= server_id == self.consensus.server_id
            self._note(f"the original of the recovered {answer.node} still runs at {address}")
        elif answer.leads:
            self._note(f"{answer.node} at {address} leads its other side", is_cause=False)
        return answer

    def _note(self, conflict: str, *, is_cause: bool = True) -> None:
        """Record a conflict. One with an original explains more, so no other replaces it."""
        self._heard_at_s = time.monotonic()
        is_new = not self.conflict
        if is_cause or not self._has_met_original:
            self.conflict = conflict
        if is_new:
            logger.error("%s", TwoLeaders(conflict))
            self._has_asked.set()
            self.on_change()
