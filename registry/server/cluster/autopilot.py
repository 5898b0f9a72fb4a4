"""Autopilot: the leader watches the health of the servers, promotes new ones and removes dead ones.

A learner becomes a voter once it has been healthy for a while. A dead server is removed if enough
voters remain (`min_quorum`). So by default it keeps its vote until it returns or is replaced.

    pool (alive?) ─┐
    progress ──────┼─> rules ─> health, since when ─┬─> report (`/v1/operator/autopilot/health`)
    settings ──────┘                                ├─> promotions ─────> Promote
                                                    └─> next_removal ───> force-leave, Remove

The rules are pure functions of an `AutopilotInput`. `Autopilot` performs one step at a time and
evaluates the rules again before the next step. Source: consensus.md, section 12 (R-61 to R-64).

One difference to Consul: a leader here sends a heartbeat every tenth of an election timeout, not
every 50 ms. So the last-contact threshold is compared with how long a heartbeat answer is *overdue*
(`registry.raft.shell.reports.FollowerView`).
"""

import asyncio
import logging
import math
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

import msgspec

from registry.calls.cluster import AutopilotReport, ReplicationSample, ServerHealth
from registry.errors import NotLeader, RegistryError, StorageError
from registry.raft.membership import Promote, Remove, voter_ids
from registry.raft.messages import Configuration, EngineCondition, Peer, VotingRole
from registry.raft.quorum import majority
from registry.raft.shell.reports import FollowerView
from registry.runtime.tasks import is_set_within
from registry.runtime.wall_clock import now_ms
from registry.server.cluster.peer_verifier import CONTACT_MAX_MS, is_responding
from registry.server.consensus import ClusterConsensus
from registry.server.peers.members import MemberPool, ServerMember, servers_of
from registry.state.operator import AutopilotSettings
from registry.values.members import MemberStatus
from registry.values.text.durations import MILLISECOND, SECOND

logger = logging.getLogger("registry.server.autopilot")

HEALTH_INTERVAL_S = 2.0
ACT_INTERVAL_S = 10.0

#: How many samples of the replication a leader keeps: half an hour of health checks.
SAMPLES_MAX = 900

#: A server that gossip does not list counts as dead after this time. When a whole cluster restarts,
#: the member list starts empty, and a server that starts late must not lose its vote.
UNSEEN_MAX_S = 60.0

#: `status` and the web UI report a late server only after this time. Autopilot does not wait.
LASTING_DELAY_S = 3.0

_SILENT = "it has not responded within autopilot.last_contact_threshold"
_BEHIND = "its log is behind the leader's"


#: Used unless the configuration or an operator sets other values.
DEFAULT_SETTINGS = AutopilotSettings(
    cleanup_dead_servers=True,
    last_contact_threshold_ns=200 * MILLISECOND,
    max_trailing_logs=250,
    server_stabilization_time_ns=10 * SECOND,
)


class HealthChange(msgspec.Struct, frozen=True):
    """When the health of a server last changed: `at_s` is monotonic, `at_ms` is wall-clock time."""

    healthy: bool
    at_s: float
    at_ms: int


class AutopilotInput(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot of everything that autopilot bases its decisions on."""

    settings: AutopilotSettings
    leader_id: str
    last_index: int
    last_term: int
    configuration: Configuration
    followers: Mapping[str, FollowerView]
    members: Sequence[ServerMember]
    #: Servers that are healthy, or have been unhealthy for less than `UNSEEN_MAX_S`.
    recent: frozenset[str] = frozenset()
    leader_condition: EngineCondition = EngineCondition()

    def condition(self, server_id: str) -> EngineCondition:
        """What a server has last reported about its log engine."""
        if server_id == self.leader_id:
            return self.leader_condition
        follower = self.followers.get(server_id)
        return follower.condition if follower else EngineCondition()

    def member(self, server_id: str) -> ServerMember | None:
        """The gossip member with this server id, preferably a live one; None if there is none."""
        found = [member for member in self.members if member.id == server_id]
        return min(found, key=lambda m: m.status is not MemberStatus.ALIVE, default=None)


# Rules


def health_error(inputs: AutopilotInput, server_id: str) -> str | None:
    """Why a server is not alive, in contact with the leader and up to date (R-61), or None.

    With a log engine, the server must also be able to use the engine, or it could not take over as
    leader.
    """
    member = inputs.member(server_id)
    settings = inputs.settings
    if member is None or member.status is not MemberStatus.ALIVE:
        return "gossip does not list it as alive"
    if problem := inputs.condition(server_id).problem:
        return f"it cannot use the log engine: {problem}"
    if server_id == inputs.leader_id:
        return None
    follower = inputs.followers.get(server_id)
    if follower is not None and follower.waits_for_state:
        return "it waits for a copy of the state; `registry status` shows how far that is"
    if follower is None or not follower.match:
        return "it has accepted no entry of this leader; see its log"
    if follower.silence_ms * MILLISECOND > settings.last_contact_threshold_ns:
        return _SILENT
    trailing = inputs.last_index - follower.match
    if follower.match_term != inputs.last_term or trailing > settings.max_trailing_logs:
        return _BEHIND
    return None


def expected_servers(configuration: Configuration, members: Iterable[ServerMember]) -> int:
    """Return the highest `bootstrap_expect` of the peers. Servers added later often omit it."""
    peers = {server.id for server in configuration.servers}
    return max((each.expect for each in members if each.id in peers), default=0)


def min_quorum(chosen: int, configuration: Configuration, members: Iterable[ServerMember]) -> int:
    """Return how many voters must remain after a dead voter is removed (R-63)."""
    if chosen:
        return max(0, chosen)
    voters = len(voter_ids(configuration))
    expected = expected_servers(configuration, members)
    if voters < expected:
        # An operator has shrunk the cluster. Round down to an odd number, which tolerates as many
        # failures, so that a dead server can still be removed once its replacement votes.
        return min(expected, max(3, voters - 1 + voters % 2))
    # Keep three voters even if `bootstrap_expect` is 1, because two voters survive no failure.
    return max(expected, 3) if voters >= 3 else expected


def lacks_voter(inputs: AutopilotInput) -> bool:
    """Whether a voter is missing: their number is even, and lower than expected.

    With an odd number, or a lowered `min_quorum`, the cluster counts as shrunk on purpose.
    """
    voters = len(voter_ids(inputs.configuration))
    expected = expected_servers(inputs.configuration, inputs.members)
    return voters % 2 == 0 and voters < min(expected, inputs.settings.min_quorum or expected)


def failure_tolerance(servers: Iterable[ServerHealth], engine: str) -> int:
    """How many more voters may fail before writes stop (R-64). On a log engine, all but one."""
    voters = [server for server in servers if server.voter]
    healthy = sum(server.healthy for server in voters)
    return max(0, healthy - (1 if engine else majority(len(voters))))


def promotions(inputs: AutopilotInput, since: Mapping[str, HealthChange]) -> dict[str, float]:
    """When each healthy learner may become a voter if it stays healthy (R-62).

    Returns monotonic times in seconds, by server id. A missing voter is replaced without a wait:
    the majority stays the same, so even an unstable server can only help.
    """
    wait_s = 0 if lacks_voter(inputs) else inputs.settings.server_stabilization_time_ns / SECOND
    due: dict[str, float] = {}
    for server in inputs.configuration.servers:
        member = inputs.member(server.id)
        known = since.get(server.id)
        if server.role is not VotingRole.LEARNER or member is None or member.non_voter:
            continue
        follower = inputs.followers.get(server.id)
        if follower is None or follower.match < inputs.configuration.index:
            continue  # the learner has not yet received the log entry that added it
        if known is not None and known.healthy:
            due[server.id] = known.at_s + wait_s
    return due


class Removal(msgspec.Struct, frozen=True):
    """A server to remove: through gossip if `member_name` is set, else from Raft directly."""

    server: Peer
    member_name: str = ""


def next_removal(inputs: AutopilotInput) -> Removal | None:
    """The next dead server to remove (R-63), or None if there is none or removing it is a risk.

    A dead voter is removed only if enough voters remain and the dead voters are a minority: a
    leader that is cut off from most servers must not take them for dead. A dead learner can always
    be removed, because no quorum includes it.

    If `cleanup_dead_servers` is off, servers that lost their disk are still removed: they have come
    back under new ids, so the old ids can never return.
    """
    dead = [found for server in inputs.configuration.servers if (found := _dead(inputs, server))]
    voters = len(voter_ids(inputs.configuration))
    dead_voters = sum(map(_is_voter, dead))
    least = min_quorum(inputs.settings.min_quorum, inputs.configuration, inputs.members)
    if voters <= least or dead_voters > (voters - 1) // 2:
        dead = [each for each in dead if not _is_voter(each)]
    if not inputs.settings.cleanup_dead_servers:
        dead = [each for each in dead if _is_replaced(inputs, each)]
    # Voters go first, because a dead voter lowers the failure tolerance. A server that gossip lists
    # as failed is the most likely one to return, so it goes last.
    return min(dead, key=lambda each: (not _is_voter(each), bool(each.member_name)), default=None)


def _is_voter(removal: Removal) -> bool:
    return removal.server.role is VotingRole.VOTER


def _is_replaced(inputs: AutopilotInput, removal: Removal) -> bool:
    """Return whether gossip does not list this server, but a live server has its address."""
    return not removal.member_name and any(_live_at(inputs, removal.server.address))


def _live_at(inputs: AutopilotInput, address: str) -> list[str]:
    """The ids of the live servers at an address."""
    alive = [member for member in inputs.members if member.status is MemberStatus.ALIVE]
    return [member.id for member in alive if member.rpc_address == address]


def _may_come_back(inputs: AutopilotInput, server: Peer) -> bool:
    """Return whether a server that gossip does not list may only be late.

    The server will not return if a new server has taken its address. But an existing voter at that
    address has only moved there, and is not a replacement.
    """
    voters = set(voter_ids(inputs.configuration))
    return server.id in inputs.recent and voters.issuperset(_live_at(inputs, server.address))


def _dead(inputs: AutopilotInput, server: Peer) -> Removal | None:
    if server.id == inputs.leader_id or is_responding(inputs.followers.get(server.id)):
        return None  # the server answers heartbeats, whatever gossip says
    member = inputs.member(server.id)
    if member is not None and member.status is MemberStatus.FAILED:
        return Removal(server, member.name)
    if member is None:
        return None if _may_come_back(inputs, server) else Removal(server)
    # `reconcile` normally removes servers that have left. This is the fallback.
    return Removal(server) if member.status.is_gone else None


# Performing the steps


@dataclass(eq=False)
class Autopilot:
    """Promotes healthy learners and removes dead servers, while this server leads."""

    datacenter: str
    consensus: ClusterConsensus
    pool: MemberPool
    settings: Callable[[], AutopilotSettings]
    #: Asks whether the learner with an id could serve as the leader, and logs why not.
    may_vote: Callable[[str], Awaitable[bool]]
    monotonic: Callable[[], float] = time.monotonic
    wall_ms: Callable[[], int] = now_ms
    #: The autopilot settings in this server's config files. A reload replaces them.
    configured: AutopilotSettings = DEFAULT_SETTINGS

    def __post_init__(self) -> None:
        self._since: dict[str, HealthChange] = {}
        self._absent_at_s: dict[str, float] = {}  # when each server was last found absent
        self._explained: dict[str, str] = {}  # the logged reason why each learner has no vote
        self._wake = asyncio.Event()
        #: The monotonic time, the commit index and the lags at each health check.
        self._samples: deque[tuple[float, int, dict[str, int]]] = deque(maxlen=SAMPLES_MAX)

    def begin(self) -> None:
        """Start a new leadership: clear the history of an earlier one."""
        self._since.clear()
        self._absent_at_s.clear()
        self._explained.clear()
        self._samples.clear()

    def replication_history(self) -> list[ReplicationSample]:
        """How far each follower lagged at each health check since our election, oldest first."""
        now = self.monotonic()
        return [
            ReplicationSample(int((now - at_s) * 1000), index, lags)
            for at_s, index, lags in self._samples
        ]

    def _sample(self, report: AutopilotReport) -> None:
        index = self.consensus.commit_index
        known = (each for each in report.servers if each.last_index and not each.leader)
        lags = {each.id: max(0, index - each.last_index) for each in known}
        self._samples.append((self.monotonic(), index, lags))

    def has_just_returned(self, server_id: str) -> bool:
        """Whether a server missed heartbeats within the last `server_stabilization_time`."""
        wait_s = self.settings().server_stabilization_time_ns / SECOND
        return self.monotonic() < self._absent_at_s.get(server_id, -math.inf) + wait_s

    def act_soon(self) -> None:
        """Run the next step now: a server has joined, so a dead one may be removed."""
        self._wake.set()

    async def run(self) -> None:
        """Check health and act until cancelled, which happens when leadership ends."""
        act_at = self.monotonic() + ACT_INTERVAL_S
        while True:
            self._sample(self.report())
            now, due = self.monotonic(), promotions(self.inputs(), self._since).values()
            if self._wake.is_set() or now >= act_at or any(at <= now for at in due):
                self._wake.clear()
                act_at = now + ACT_INTERVAL_S
                await self.act()
            # Wake up as soon as a promotion is due: the cluster may need the vote soon.
            pause_s = min([HEALTH_INTERVAL_S, *(at - now for at in due if at > now)])
            await is_set_within(self._wake, pause_s)

    def inputs(self) -> AutopilotInput:
        consensus = self.consensus
        return AutopilotInput(
            settings=self.settings(),
            leader_id=consensus.server_id,
            last_index=consensus.last_index,
            last_term=consensus.last_term,
            configuration=consensus.configuration,
            followers=consensus.followers(),
            members=servers_of(self.pool.members(), self.datacenter),
            recent=frozenset(
                server_id
                for server_id, since in self._since.items()
                if since.healthy or self.monotonic() - since.at_s < UNSEEN_MAX_S
            ),
            leader_condition=consensus.engine_health.condition,
        )

    def report(self) -> AutopilotReport:
        """The current health of all servers. Each call also updates `stable_since_ms`."""
        inputs = self.inputs()
        self._update_health(inputs)
        self._explain_learners(inputs)
        servers = tuple(self._server_health(inputs, s) for s in inputs.configuration.servers)
        is_healthy_all = bool(servers) and all(server.healthy for server in servers)
        tolerance = failure_tolerance(servers, inputs.configuration.log_generation.engine)
        return AutopilotReport(is_healthy_all and not lacks_voter(inputs), tolerance, servers)

    def _update_health(self, inputs: AutopilotInput) -> None:
        now = self.monotonic(), self.wall_ms()
        before, self._since = self._since, {}
        self._absent_at_s = {
            peer: now[0]
            if view.silence_ms >= CONTACT_MAX_MS
            else self._absent_at_s.get(peer, -math.inf)
            for peer, view in inputs.followers.items()
        }
        for server in inputs.configuration.servers:
            error = health_error(inputs, server.id)
            healthy = error is None
            known = self._since[server.id] = before.get(server.id) or HealthChange(healthy, *now)
            if known.healthy != healthy:
                self._since[server.id] = HealthChange(healthy, *now)
                word = "healthy again" if healthy else f"unhealthy, because {error}"
                logger.info("server is %s: server=%s", word, self.consensus.name_of(server.id))

    def _explain_learners(self, inputs: AutopilotInput) -> None:
        """Log why a learner is not promoted, once it has had the time to catch up."""
        before, self._explained = self._explained, {}
        for server in inputs.configuration.servers:
            is_lasting = self.monotonic() - self._since[server.id].at_s >= ACT_INTERVAL_S
            if server.role is not VotingRole.LEARNER or not is_lasting:
                continue
            member = inputs.member(server.id)
            reason = health_error(inputs, server.id)
            if member is not None and member.non_voter:
                reason = "it was started as a non-voter"
            if reason and reason != before.get(server.id):
                name = self.consensus.name_of(server.id)
                logger.warning("a server gets no vote, because %s: server=%s", reason, name)
            self._explained[server.id] = reason or ""

    def _server_health(self, inputs: AutopilotInput, server: Peer) -> ServerHealth:
        member = inputs.member(server.id)
        since = self._since[server.id]
        is_leader = server.id == inputs.leader_id
        follower = inputs.followers.get(server.id, FollowerView(0, 0, -1, False))
        is_late = health_error(inputs, server.id) in (_SILENT, _BEHIND)
        delay_s = max(self.monotonic() - since.at_s, follower.silence_ms / 1000)
        return ServerHealth(
            id=server.id,
            name=member.name if member else "",
            address=server.address,
            serf_status=(member.status if member else MemberStatus.NONE).name.lower(),
            version=member.build if member else "",
            leader=is_leader,
            last_contact_ms=0 if is_leader else follower.silence_ms if follower.has_replied else -1,
            last_term=inputs.last_term if is_leader else follower.match_term,
            last_index=inputs.last_index if is_leader else follower.match,
            healthy=since.healthy,
            voter=server.role is VotingRole.VOTER,
            stable_since_ms=since.at_ms,
            condition=inputs.condition(server.id),
            is_briefly_late=is_late and delay_s < LASTING_DELAY_S,
        )

    async def act(self) -> None:
        """Make at most one promotion and one removal. What fails is tried again at the next call.

        The promotion comes first, because it can make a removal safe.
        """
        try:
            able = [server_id for server_id in self._due() if await self.may_vote(server_id)]
            before = self.inputs()
            if ready := [server_id for server_id in self._due() if server_id in able]:
                index = self.consensus.configuration.index
                await self.consensus.change_configuration(Promote(id=ready[0], based_on=index))
                logger.info(
                    "promoted a server to voter: server=%s", self.consensus.name_of(ready[0])
                )
            # Use the inputs from before the promotion: afterwards a replacement server would look
            # like a voter that has only changed its address.
            late = (s.id for s in before.configuration.servers if _may_come_back(before, s))
            removal = next_removal(msgspec.structs.replace(self.inputs(), recent=frozenset(late)))
            if removal is not None and self.consensus.can_detect_failures.is_set():
                await self._remove(removal)
        except NotLeader, StorageError:
            raise
        except RegistryError as error:
            logger.warning("autopilot step failed: error=%s", error)

    def _due(self) -> list[str]:
        """The ids of the learners whose promotion is due."""
        now = self.monotonic()
        due = promotions(self.inputs(), self._since)
        return [server_id for server_id, at in due.items() if at <= now]

    async def _remove(self, removal: Removal) -> None:
        server = removal.server
        name = self.consensus.name_of(server.id)
        logger.info("removing a dead server: server=%s address=%s", name, server.address)
        if removal.member_name:
            # Remove the server through gossip, so that all members learn of the removal.
            # `reconcile` then removes the server from Raft.
            await self.pool.force_leave(removal.member_name)
            return
        index = self.consensus.configuration.index
        await self.consensus.change_configuration(Remove(id=server.id, based_on=index))
