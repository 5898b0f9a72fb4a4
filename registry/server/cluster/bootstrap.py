"""How a new cluster starts: all servers agree on the same first configuration without a leader.

A server started with `-bootstrap-expect=N` waits until it knows N servers. It asks each of them
whether a cluster exists already. If not, it writes the first configuration itself. All servers do
the same, so none needs a leader for it. A server that is late finds the cluster and joins it.

                                     a server has peers
    blank ──asks all servers in gossip──────────────────────> JOIN: wait for the leader to add us
      ^            │
      │            ├─ too few, no answer, another list, a conflict ─> WAIT for news, ask again
      └────────────┤
                   └─ N, all blank, all with the same list ──> CREATE the cluster with that list

Two clusters must never result (R-57, R-58). So every server must answer, and must be about to write
exactly the same list. Consul treats a server that does not answer as one without peers, and does
not compare the lists: with more servers than expected, two groups could each create a cluster.

A server started with `-bootstrap` (N = 1) asks the same question, because it may have lost its
disk. It creates a cluster of its own only after the agent has tried its join addresses (R-56).

A server that has found a cluster goes on asking until it has state, also with `expect=0`: a cluster
that is recovered by hand gets a new id, and a server must adopt that id before the leader can add
it (R-60). If the servers of that cluster stop, it waits for them. Only on a log engine do the blank
servers create a cluster then, and take over.

Meanwhile a blank server looks for its cluster in the log engines (`first_engine.py`). No cluster is
created before every server has the result, but joining does not wait for it.
"""

import asyncio
import logging
import uuid
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, override

import msgspec

from registry.calls.cluster import PeersAnswer
from registry.errors import RegistryError, Rejected, Unavailable
from registry.raft.messages import Configuration, LogGeneration, Peer, VotingRole
from registry.runtime.tasks import is_set_within, task_group
from registry.server.cluster.seed import SEED_TERM, is_seeded
from registry.server.consensus import ClusterConsensus
from registry.server.peers.members import ServerMember
from registry.values.members import MemberStatus

logger = logging.getLogger("registry.server.bootstrap")

#: Pauses between rounds of questions, in seconds; the last one repeats. Member changes end a pause.
PAUSES_S = (1.0, 2.0, 4.0, 8.0, 16.0, 32.0)

#: How long a server may take to answer.
ANSWER_TIMEOUT_S = 2.0

#: Delay between the first election attempts of a new cluster's servers, to avoid split votes.
STAGGER_S = 0.3

#: How many times a server of a new cluster campaigns before its election timeout is over.
CAMPAIGNS = 4

#: Like `CAMPAIGNS`, for the one server that starts a cluster with imported data (`seed`). It
#: needs more attempts, because the other servers start later.
SEEDED_CAMPAIGNS = 30


class Wait(msgspec.Struct, frozen=True):
    """Try again later."""

    reason: str


class Conflict(msgspec.Struct, frozen=True):
    """Servers were started with settings that contradict each other. An operator must act."""

    reason: str


class Join(msgspec.Struct, frozen=True):
    """A cluster with this id exists. Its leader will add this server."""

    cluster_id: str


class Create(msgspec.Struct, frozen=True):
    """Create a cluster: write this configuration as the first log entry."""

    configuration: Configuration


BootstrapDecision = Wait | Conflict | Join | Create


# Rules


def candidates(servers: Sequence[ServerMember]) -> tuple[Peer, ...]:
    """The servers that a new cluster would have: the live ones, sorted by id."""
    alive = (server for server in servers if server.status is MemberStatus.ALIVE)
    return tuple(
        Peer(s.id, s.rpc_address, VotingRole.LEARNER if s.non_voter else VotingRole.VOTER)
        for s in sorted(alive, key=lambda s: (s.id, s.name))
    )


def peers_answer(
    consensus: ClusterConsensus, servers: Sequence[ServerMember], **more: Any
) -> PeersAnswer:
    """Return this server's answer to `raft.peers`. `more` are further fields of the answer."""
    return PeersAnswer(
        server_id=consensus.server_id,
        cluster_id=consensus.cluster_id,
        is_blank=consensus.is_blank,
        peers=consensus.configuration.servers,
        candidates=candidates(servers),
        peers_index=consensus.configuration.index,
        peers_settled=consensus.is_configuration_committed,
        **more,
    )


def decide(
    own_id: str,
    expect: int,
    servers: Sequence[ServerMember],
    answers: Mapping[str, PeersAnswer],
    engine: str | None = "",
    *,
    has_tried_joins: bool = True,
) -> BootstrapDecision:
    """What a blank server does next, given the `servers` it knows and their answers by id.

    `engine` is where this server would create a cluster, as in `PeersAnswer`.
    """
    clusters = sorted({answer.cluster_id for answer in answers.values() if answer.peers})
    if len(clusters) > 1:
        return Conflict(
            "the servers that were found belong to different clusters; `registry status` on one "
            "of them names both sides, and says how to keep either"
        )
    if clusters:
        return Join(clusters[0])
    if not expect:
        return Wait(
            "no server that was found belongs to a cluster; to start a new cluster, give its "
            "servers -bootstrap-expect with their number"
        )
    if engine is None:
        return Wait("this server is looking for its cluster in the log engines")
    alive = [server for server in servers if server.status is MemberStatus.ALIVE]
    if expect == 1:
        if not has_tried_joins:
            return Wait("this server has -bootstrap, and first tries its join addresses")
        return _decide_as_only_voter(own_id, alive, answers, engine)
    for server in alive:
        if server.id != own_id and (obstacle := _compare_flags(server, expect)):
            return obstacle
        # Compare the engine even with servers that lack `-bootstrap-expect`: they would be members
        # of the new cluster too.
        if (answer := answers.get(server.id)) and answer.engine != engine:
            if answer.engine is None:
                return Wait(f"{server.name} is looking for its cluster in the log engines")
            return Conflict(
                f"{server.name} would keep the log on {answer.engine or 'raft'}, and this server "
                f"on {engine or 'raft'}; give both the same log_engine and plugin settings"
            )
    return _decide_alone(own_id, expect, alive, answers, engine)


def _compare_flags(server: ServerMember, expect: int) -> Wait | Conflict | None:
    if server.bootstrap:
        return Wait(f"{server.name} has -bootstrap, so this server waits for its cluster")
    if server.expect and server.expect != expect:
        return Conflict(
            f"{server.name} has -bootstrap-expect={server.expect}, and this server "
            f"-bootstrap-expect={expect}; give both the same number"
        )
    return None


def _decide_as_only_voter(
    own_id: str, alive: Sequence[ServerMember], answers: Mapping[str, PeersAnswer], engine: str
) -> Wait | Conflict | Create:
    """Decide whether a server with `-bootstrap` creates a cluster, if no answer has named one."""
    own = next((server for server in alive if server.id == own_id), None)
    if own is None:
        return Wait("the gossip pool does not list this server yet")
    # Client agents may still list the server that had this address before, under another name.
    others = [server for server in alive if server.rpc_address != own.rpc_address]
    for server in others:
        if server.has_cluster and server.id not in answers:
            return Wait(
                f"{server.name} has a cluster, so -bootstrap starts no other, but it does not "
                f"answer at {server.rpc_address}"
            )
    if other := next((server for server in others if server.bootstrap), None):
        return Conflict(
            f"both {other.name} and this server have -bootstrap or -bootstrap-expect=1; remove "
            "that flag from all servers but one"
        )
    return Create(
        Configuration((Peer(own.id, own.rpc_address),), log_generation=LogGeneration(engine=engine))
    )


def _decide_alone(
    own_id: str,
    expect: int,
    alive: Sequence[ServerMember],
    answers: Mapping[str, PeersAnswer],
    engine: str,
) -> Wait | Conflict | Create:
    """Decide whether to create a cluster if none exists yet."""
    ids = [server.id for server in alive]
    if len(set(ids)) < len(ids) or "" in ids:
        return Conflict("two servers have the same node id, or one has none")
    if own_id not in ids:
        return Wait("the gossip pool does not list this server yet")
    voters = sum(not server.non_voter for server in alive)
    if voters < expect:
        return Wait(f"{voters} of {expect} expected servers found (-bootstrap-expect={expect})")
    ours = candidates(alive)
    for server in alive:
        answer = answers.get(server.id)
        if server.id == own_id:
            continue
        if answer is None:
            return Wait(f"{server.name} has not answered")
        if not answer.is_blank:
            return Wait(f"{server.name} has already voted in an election")
        if answer.candidates != ours:
            return Wait(f"{server.name} has a different list of servers than this server")
    return Create(Configuration(ours, log_generation=LogGeneration(engine=engine)))


def is_former(own_id: str, run_id: str, answers: Collection[PeersAnswer]) -> bool:
    """Whether the cluster knows this id from an earlier server whose disk was lost.

    A blank server can also be listed because the others have just founded the cluster with it.
    Their `founders` then contain its `run_id`.
    """
    is_listed = any(own_id in {server.id for server in answer.peers} for answer in answers)
    return is_listed and not any(run_id in answer.founders for answer in answers)


# Performing the decision


@dataclass(eq=False, kw_only=True)
class Inquiry(ABC):
    """Asks the other servers about their cluster, in rounds with growing pauses."""

    consensus: ClusterConsensus
    #: Returns the servers of this datacenter in the gossip pool.
    servers: Callable[[], Sequence[ServerMember]]
    #: Sends the question `raft.peers` to an address; an exception counts as no answer.
    ask: Callable[[str], Awaitable[PeersAnswer]]
    pauses_s: Sequence[float] = PAUSES_S

    def __post_init__(self) -> None:
        self._news = asyncio.Event()
        self._logged_reason = ""
        #: Whether this server has found a cluster, and only lacks the state from its leader.
        self.waits_for_leader = False

    def members_changed(self) -> None:
        """A member of the gossip pool has changed: ask again at once."""
        self._news.set()

    @abstractmethod
    async def round(self) -> bool:
        """Ask all servers once, and act on the answers. Returns False if another round is due."""

    async def _repeat_rounds(self, *, until: Callable[[], bool]) -> None:
        failed = 0
        while not until():
            self._news.clear()
            if await self.round():
                return
            pause_s = self.pauses_s[min(failed, len(self.pauses_s) - 1)]
            failed = 0 if await is_set_within(self._news, pause_s) else failed + 1

    def _live_others(self) -> list[ServerMember]:
        own_id = self.consensus.server_id
        return [s for s in self.servers() if s.status is MemberStatus.ALIVE and s.id != own_id]

    async def _ask_each(self, addresses: Iterable[str]) -> list[PeersAnswer | None]:
        async with asyncio.TaskGroup() as group:
            asked = [group.create_task(self._ask_one(address)) for address in addresses]
        return [task.result() for task in asked]

    async def _ask_one(self, address: str) -> PeersAnswer | None:
        try:
            async with asyncio.timeout(ANSWER_TIMEOUT_S):
                return await self.ask(address)
        except (RegistryError, TimeoutError) as error:
            logger.debug("no answer about peers: address=%s error=%s", address, error)
            return None


@dataclass(eq=False, kw_only=True)
class Bootstrap(Inquiry):
    """Brings a blank server (a server without data) into a cluster. Otherwise it does nothing."""

    #: The number of servers that create a cluster: 1 with `-bootstrap`, 0 to only join.
    expect: int
    #: Set once the agent has tried its join addresses. Only a server with `expect=1` waits for it.
    has_tried_joins: asyncio.Event
    #: Returns the engine of a new cluster; "" is Raft.
    find_engine: Callable[[], Awaitable[str]]
    #: The result of `find_engine`, once there is one.
    engine: str | None = field(default=None, init=False)
    #: Makes a cluster remove the earlier server with this id, whose disk was lost. It is called
    #: only if ids are configured.
    replace_former: Callable[[Collection[PeersAnswer]], Awaitable[None]]
    run_id: str = field(default_factory=lambda: uuid.uuid4().hex)
    #: The `run_id`s of the servers that this server created a cluster with.
    founders: tuple[str, ...] = ()
    _has_found_cluster: bool = field(default=False, init=False)

    async def run(self) -> None:
        """Return when this server has created a cluster, or a cluster has added it."""
        if self.expect > 1 and self.expect % 2 == 0:
            logger.warning(
                "an even number of servers tolerates no more failures than one server fewer: "
                "expect=%d",
                self.expect,
            )
        if self.consensus.is_blank:
            async with task_group() as group:
                searches = [group.create_task(f()) for f in (self._find_engine, self._await_joins)]
                await self._repeat_rounds(until=lambda: not self.consensus.is_blank)
                for search in searches:
                    search.cancel()
        for _ in range(SEEDED_CAMPAIGNS if is_seeded(self.consensus.cluster_id) else 0):
            if self.consensus.term != SEED_TERM:
                return  # another server has the imported data, or an election has begun
            self.consensus.campaign()
            await asyncio.sleep(STAGGER_S)

    async def _find_engine(self) -> None:
        self.engine = await self.find_engine()
        self._news.set()

    async def _await_joins(self) -> None:
        await self.has_tried_joins.wait()
        self._news.set()

    @property
    def waits_because(self) -> str:
        """Why this server is not part of a cluster yet, or "" if it is."""
        return self._logged_reason if self.consensus.is_blank else ""

    @override
    async def round(self) -> bool:
        # Read this before the questions, so that each server that the joins have found is asked.
        has_tried_joins = self.has_tried_joins.is_set()
        others = self._live_others()
        if self.engine and self.consensus.cluster_id:
            # Also ask servers that have left, because they keep running for some seconds. A cluster
            # created meanwhile would be a second cluster, and would not take over their log.
            others += [s for s in self.servers() if s.status is not MemberStatus.ALIVE]
        found = zip(others, await self._ask_each(s.rpc_address for s in others), strict=True)
        answers = {s.id: answer for s, answer in found if answer and answer.server_id == s.id}
        # The questions take time, so read the member list again: only the present state counts.
        # Nothing else runs between here and the first log entry.
        decision = decide(
            self.consensus.server_id,
            self.expect,
            self.servers(),
            answers,
            self.engine,
            has_tried_joins=has_tried_joins,
        )
        if isinstance(decision, Create) and self._has_found_cluster and not self.engine:
            decision = Conflict(
                "the servers of the cluster that it has found are gone; start one of them, or "
                "restart this server to create an empty cluster"
            )
        if isinstance(decision, Wait | Conflict):
            self._log_reason(decision)
            return False
        try:
            if isinstance(decision, Join):
                if self.consensus.is_quarantined and not await self._is_forgotten(answers):
                    return False
                await self._join(decision)
                return False
            ids = {server.id for server in decision.configuration.servers}
            self.founders = tuple(sorted(answers[each].run_id for each in ids & answers.keys()))
            await self._create(decision.configuration)
        except Rejected:
            logger.info("a cluster added this server before it could create or join one")
        except Unavailable:
            return False  # consensus is starting or stopping
        return True

    async def _is_forgotten(self, answers: Mapping[str, PeersAnswer]) -> bool:
        """Have the cluster remove any earlier server with our id. Returns False if that failed."""
        if not is_former(self.consensus.server_id, self.run_id, answers.values()):
            return True
        try:
            await self.replace_former(answers.values())
        except (Rejected, Unavailable, TimeoutError) as error:
            reason = f"its former entry cannot be removed now: {str(error) or 'no answer'}"
            self._log_reason(Wait(reason))
            return False
        return True

    async def _join(self, decision: Join) -> None:
        await self.consensus.adopt_cluster(decision.cluster_id)
        self._has_found_cluster = self.waits_for_leader = True
        form = "found a cluster to join, and waits for its leader to send the state: cluster=%s"
        cluster = decision.cluster_id or "unnamed"
        if (text := form % cluster) != self._logged_reason:
            self._logged_reason = text
            logger.info(form, cluster)

    async def _create(self, configuration: Configuration) -> None:
        await self.consensus.bootstrap(configuration)
        ids = [server.id for server in configuration.servers]
        logger.info("created a cluster: servers=[%s]", " ".join(map(self.consensus.name_of, ids)))
        # A server campaigns at once, or the cluster would wait for an election timeout. The servers
        # campaign one after the other, so that they do not split the votes, and repeatedly, because
        # servers that are still joining cannot vote yet. Once there is a leader, campaigning has no
        # effect.
        await asyncio.sleep(ids.index(self.consensus.server_id) * STAGGER_S)
        for _ in range(CAMPAIGNS):
            self.consensus.campaign()
            await asyncio.sleep(len(ids) * STAGGER_S)

    def _log_reason(self, decision: Wait | Conflict) -> None:
        self.waits_for_leader = False
        if decision.reason != self._logged_reason:
            self._logged_reason = decision.reason
            level = logging.ERROR if isinstance(decision, Conflict) else logging.INFO
            logger.log(level, "not part of a cluster yet: %s", decision.reason)
