"""Safely brings back a server that may have forgotten its votes or acknowledged entries (R-10).

The other servers rely on what a voter has acknowledged, and on its single vote in each term. A
server that lost some of this could help to elect a leader that lacks committed entries. So in two
cases consensus starts in quarantine (`registry.raft.shell.startup`), and this module ends it:

* **The data directory is a copy**, perhaps of an earlier moment. The others know enough about what
  this server may have promised: either the leader, after a majority has confirmed that it leads, or
  all other voters together. No committed entry lies beyond what they report. So from then on this
  server votes only for candidates that have at least that much (`RaftCore.resume`). This also
  starts a cluster whose servers were all moved by copying their disks.
* **The store is blank, but the id is configured** and the cluster lists it. The leader first
  removes the earlier server with this id. Then this server joins as a new learner.

A copy that is started beside its original stops with an error. Only the copy stops: an original is
never quarantined. In both cases, a server that cannot reach its original stays in quarantine while
gossip lists the original as alive.
"""

import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import override

import msgspec

from registry.calls.cluster import PeersAnswer
from registry.errors import DuplicateServer, Unavailable
from registry.raft.membership import voter_ids
from registry.raft.messages import Configuration, LogPosition
from registry.server.cluster.bootstrap import Inquiry

logger = logging.getLogger("registry.server.rejoin")


class Promised(msgspec.Struct, frozen=True):
    """The highest term and log position that a server may have acknowledged before it lost data.

    See `RaftCore.resume`.
    """

    term: int
    position: LogPosition


def promised(
    own_id: str,
    own: Configuration,
    answers: Mapping[str, PeersAnswer],
    name_of: Callable[[str], str] = str,
) -> Promised | str:
    """Work out from the other servers' answers how much this server may have acknowledged.

    Returns a text with the reason if the answers are not sufficient.

    Without a leader, every voter is needed that may have taken part in a commit. These are the
    voters of the latest configuration that is known to be committed, and of all later ones. The
    `own` configuration may be old, but with three or more voters, another voter knows the next
    change.
    """
    usable = {
        server_id: answer
        for server_id, answer in answers.items()
        if not answer.is_blank and answer.position.term
    }
    term = max((answer.term for answer in usable.values()), default=0)
    leaders = [answer for answer in usable.values() if answer.leads]
    if leaders:
        return Promised(term, max(answer.position for answer in leaders))
    configurations = [Configuration(a.peers, a.peers_index) for a in usable.values()]
    committed_index = max((a.peers_index for a in usable.values() if a.peers_settled), default=0)
    voters = {
        voter
        for configuration in (own, *configurations)
        if configuration.index >= committed_index
        for voter in voter_ids(configuration)
        if voter != own_id
    }
    if missing := sorted(map(name_of, voters - usable.keys())):
        return (
            f"there is no leader, and these voters have not answered: {' '.join(missing)}; start "
            "them, or recover by hand if they are gone for good (see raft/peers.info)"
        )
    return Promised(term, max((usable[each].position for each in voters), default=LogPosition()))


@dataclass(eq=False, kw_only=True)
class Rejoin(Inquiry):
    """Lets a server that may have forgotten votes (a *quarantined* server) take part again."""

    #: Where this server listens.
    address: str
    #: Makes the server at an address remove this server's id from the Raft configuration.
    remove: Callable[[str], Awaitable[None]]

    async def run(self) -> None:
        """Return when this server takes part in consensus; at once if it was never quarantined.

        Raises `DuplicateServer` if this is a copy and its original is running.
        """
        consensus = self.consensus
        # `Bootstrap` handles a blank server, with the help of `replace_former`.
        await self._repeat_rounds(until=lambda: consensus.is_blank or not consensus.is_quarantined)

    @override
    async def round(self) -> bool:
        consensus = self.consensus
        answers = await self._ask_all()
        try:
            await self.validate_only_instance(answers.values())
        except Unavailable as error:
            self._log_reason(str(error))
            return False
        found = promised(consensus.server_id, consensus.configuration, answers, consensus.name_of)
        if isinstance(found, str):
            self._log_reason(found)
            return False
        try:
            await consensus.resume(found.term, found.position)
        except Unavailable:
            return False  # consensus is starting or stopping
        logger.info(
            "the data directory was copied; this server has learned its term: term=%d index=%d",
            found.term,
            found.position.index,
        )
        return True

    async def replace_former(self, answers: Collection[PeersAnswer]) -> None:
        """Make the cluster that gave `answers` remove the earlier server with this id.

        Raises `DuplicateServer` if that server is running, and other errors if it cannot be removed
        now.
        """
        await self.validate_only_instance(answers)
        members = {answer.server_id for answer in answers if answer.peers}
        address = next((s.rpc_address for s in self.servers() if s.id in members), None)
        if address is None:
            raise Unavailable("gossip no longer lists the servers that answered")
        logger.warning(
            "the cluster lists this server, but its disk is blank: removing its old entry and "
            "joining as a new server"
        )
        await self.remove(address)

    async def validate_only_instance(self, answers: Iterable[PeersAnswer]) -> None:
        """Raise `DuplicateServer` if another process runs with this server's id.

        Raises `Unavailable` if gossip lists such a process, but it does not answer.
        """
        own_id = self.consensus.server_id
        known = (server for answer in answers for server in answer.candidates)
        elsewhere = {s.address for s in known if s.id == own_id and s.address != self.address}
        unreached = []
        for address in sorted(elsewhere):
            # Gossip may still list this server's old address. So only an answer from that address
            # proves that a duplicate is running.
            twin = await self._ask_one(address)
            if twin is None:
                unreached.append(address)
            elif twin.server_id == own_id:
                raise DuplicateServer(
                    f"this server has the same id as {twin.node} at {address}, which is running: "
                    "its data directory is a copy; empty it to join as a new server. In a drill, "
                    "keep the copy from reaching the production servers"
                )
        if unreached:
            raise Unavailable(f"gossip lists its original as alive at {' '.join(unreached)}")

    async def _ask_all(self) -> dict[str, PeersAnswer]:
        """Send `raft.peers` to all servers that Raft or gossip lists. Returns the answers by id."""
        own_id = self.consensus.server_id
        addresses = {s.address for s in self.consensus.configuration.servers if s.id != own_id}
        addresses |= {server.rpc_address for server in self._live_others()}
        answers = await self._ask_each(sorted(addresses))
        return {answer.server_id: answer for answer in answers if answer is not None}

    def _log_reason(self, reason: str) -> None:
        if reason != self._logged_reason:
            self._logged_reason = reason
            logger.warning(
                "the data directory is a copy, so this server may have forgotten votes and entries "
                "and does not take part yet: %s",
                reason,
            )
