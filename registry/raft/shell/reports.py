"""Reports on a server's Raft state, for autopilot and operators."""

import logging
import time
from typing import TYPE_CHECKING

import msgspec

from registry.errors import EngineUnavailable
from registry.hooks import EngineDescription
from registry.raft.membership import voter_ids
from registry.raft.messages import Configuration, EngineCondition, VotingRole
from registry.raft.progress import ProgressState
from registry.raft.ready import RaftRole
from registry.values.telemetry.publisher import Publisher

if TYPE_CHECKING:  # client agents read these reports, and do not load the cores
    from registry.raft.core import RaftCore
    from registry.raft.external_log.core import ExternalLogCore
    from registry.raft.shell.disk import DiskLog

logger = logging.getLogger("registry.raft")

#: Value of `last_contact_ms` if no leader was ever heard: longer than any `max_stale`.
NEVER_MS = 1 << 53

#: The most different reasons that are logged during one outage of an engine.
_REASONS_MAX = 8

#: After an outage ends, its reasons are not logged again for this long. Otherwise calls that
#: alternately fail and succeed would flood the log.
_QUIET_S = 10.0

_LEFT_BEHIND = "left-behind"
_LEFT_BEHIND_REASON = (
    "the other servers are making progress, but this one gets their entries neither from the log "
    "engine nor from the leader; fix its connection to either. The engine's error: {error}"
)


#: A peer that is busy with a snapshot may answer late. It counts as answering for this long.
_ANSWERING_MS = 5000


class FollowerView(msgspec.Struct, frozen=True):
    """The leader's view of a peer.

    `silence_ms` is how long the peer's heartbeat reply is overdue, and 0 for a healthy peer. The
    time since its last reply would mostly measure the heartbeat interval.
    """

    match: int  # highest index known to be durable on the peer; 0 = unknown
    match_term: int  # the term of the entry at `match`; 0 = unknown, or compacted away
    silence_ms: int
    is_voter: bool
    condition: EngineCondition = EngineCondition()
    #: Whether the peer's log is empty, or ends before the first entry that the leader still has.
    lacks_state: bool = False
    #: Whether the peer has ever replied to this leader. If not, `silence_ms` counts from the
    #: election, and may be far too short.
    has_replied: bool = False

    @property
    def waits_for_state(self) -> bool:
        """Whether the peer answers the leader, and has no usable state yet."""
        return self.lacks_state and self.silence_ms < _ANSWERING_MS


class LogStatus(msgspec.Struct, frozen=True):
    """Which engine keeps the log, and whether this server can use that engine."""

    engine: str = "raft"
    available: bool = True
    name: str = ""  # the log's name in the engine
    epoch: int = 0  # the epoch of the latest lease that the server knows
    problem: str = ""
    failures: int = 0  # failed calls since the server's start
    serving: bool = True  # False while the server refuses requests
    host: str = ""  # the database host that last answered this server
    warnings: tuple[str, ...] = ()
    waiting: bool = False  # whether the server is new, and has yet to create or take over a log

    @property
    def is_on_engine(self) -> bool:
        return self.engine != "raft"

    def statistics(self) -> dict[str, dict[str, str]]:
        """The block "log_engine" of the agent's `Stats`; there is none on Raft."""
        block = {name: str(value) for name, value in msgspec.structs.asdict(self).items()}
        block.update({name: block[name].lower() for name in ("available", "serving", "waiting")})
        block["warnings"] = " ".join(self.warnings)
        return {"log_engine": block} if self.is_on_engine else {}

    def public(self) -> LogStatus:
        """A copy that any client may see, without the texts that may name hosts and users."""
        return LogStatus(self.engine, self.available, serving=self.serving, waiting=self.waiting)


class EngineHealth:
    """Tracks whether the log engine works, and whether this server may answer requests."""

    def __init__(self) -> None:
        self.error = ""  # why the last call failed; "" if it succeeded
        self.failures = 0
        self.refusal = ""  # why this server refuses all requests; "" if it serves them
        #: Publishes each new value of `refusal`.
        self.refusals = Publisher[str]()
        self._refusals: dict[str, str] = {}  # cause -> reason
        self.description = EngineDescription()  # the engine's latest description of itself
        self.snapshot_error = ""  # why this leader fails to store a snapshot or to trim the log
        self._logged: set[str] = set()
        self._ended_at_s: float | None = None  # when the end of the last outage was logged

    def failed(self, error: EngineUnavailable) -> None:
        self.error = error.reason
        self.failures += 1
        if self._ended_at_s is not None and time.monotonic() >= self._ended_at_s + _QUIET_S:
            self._logged.clear()
        if error.reason not in self._logged and len(self._logged) < _REASONS_MAX:
            self._logged.add(error.reason)
            self._ended_at_s = None
            logger.warning("%s", error)

    def succeeded(self) -> None:
        if self.error and self._ended_at_s is None:
            logger.info("the log engine is available again")
            self._ended_at_s = time.monotonic()
        self.error = ""

    def described(self, description: EngineDescription) -> None:
        for warning in description.warnings:
            if warning not in self.description.warnings:
                logger.warning("the log engine is set up unsafely: %s", warning)
        self.description = description

    @property
    def warnings(self) -> tuple[str, ...]:
        if not self.snapshot_error:
            return self.description.warnings
        text = f"the leader cannot store a snapshot or trim the log: {self.snapshot_error}"
        return (*self.description.warnings, text)

    @property
    def condition(self) -> EngineCondition:
        return EngineCondition(self.refusal or self.error, self.warnings)

    def exchange_with(self, core: ExternalLogCore) -> None:
        """Tell the core whether the engine works. Refuse requests while this server falls behind
        because it cannot reach the engine."""
        if not core.is_left_behind:
            self.resume_serving(_LEFT_BEHIND)
        elif self.error:
            self.stop_serving(_LEFT_BEHIND, _LEFT_BEHIND_REASON.format(error=self.error))
        core.condition = self.condition
        # Fetch entries from the leader only if lag is our sole problem. A diverged or replaced
        # server must keep its log unchanged.
        core.wants_relay = bool(self.error) and self._refusals.keys() <= {_LEFT_BEHIND}

    def generation_ended(self) -> None:
        """Forget all errors and refusals after a migration: they concern the old log."""
        self.succeeded()
        for cause in list(self._refusals):
            self.resume_serving(cause)
        self.description = EngineDescription()

    def stop_serving(self, cause: str, reason: str) -> None:
        """Refuse all reads and writes with `NotServing`, until `resume_serving(cause)`.

        That includes stale reads, DNS, tokens and the views of clients. `reason` names the remedy;
        it is for operators, so it may name hosts. The caller must keep this server from leading.
        """
        if cause not in self._refusals:
            logger.error("this server stops answering: %s", reason)
        self._refusals[cause] = reason
        self._publish_refusal()

    def resume_serving(self, cause: str) -> None:
        """Undo `stop_serving(cause)`. The server serves again once no other cause is left."""
        if self._refusals.pop(cause, None) is not None:
            self._publish_refusal()
            if not self.refusal:
                logger.info("this server answers again")

    def _publish_refusal(self) -> None:
        if (refusal := "; ".join(self._refusals.values())) != self.refusal:
            self.refusal = refusal
            self.refusals.publish(refusal)


def follower_views(core: RaftCore, log: DiskLog, tick_ms: float) -> dict[str, FollowerView]:
    """The leader's view of each peer in the configuration; empty on other servers."""
    beat_ticks = core.config.heartbeat_ticks
    return {
        peer: FollowerView(
            match=progress.match,
            match_term=log.term(progress.match) or 0,
            silence_ms=int(max(0, progress.ticks_since_heard - beat_ticks) * tick_ms),
            is_voter=progress.is_voter,
            condition=progress.condition,
            lacks_state=progress.is_blank or progress.state is ProgressState.SNAPSHOT,
            has_replied=progress.has_replied,
        )
        for peer, progress in core.progress.items()
        if not progress.is_departing
    }


def statistics_block(
    core: RaftCore, log: DiskLog, role: RaftRole, last_contact_ms: int
) -> dict[str, str]:
    """The statistics of the core and the log, with the keys that the HTTP API uses."""
    configuration = core.configuration
    base = log.snapshot_meta()
    peers = set(voter_ids(configuration)) - {core.id}
    return {
        "applied_index": str(core.applied_index),
        "commit_index": str(core.commit_index),
        "fsm_pending": str(core.commit_index - core.applied_index),
        "last_contact": _contact(last_contact_ms),
        "last_log_index": str(core.last_index),
        "last_log_term": str(log.term(log.last_index()) or 0),
        "last_snapshot_index": str(base.index if base else 0),
        "last_snapshot_term": str(base.term if base else 0),
        "latest_configuration": _configuration_text(configuration),
        "latest_configuration_index": str(configuration.index),
        "num_peers": str(len(peers)),
        "protocol_version": "3",
        "protocol_version_max": "3",
        "protocol_version_min": "0",
        "snapshot_version_max": "1",
        "snapshot_version_min": "0",
        "state": role.value.capitalize(),
        "term": str(core.term),
    }


def _contact(last_contact_ms: int) -> str:
    if last_contact_ms == NEVER_MS:
        return "never"
    return f"{last_contact_ms}ms" if last_contact_ms else "0"


def _configuration_text(configuration: Configuration) -> str:
    """A configuration on one line, in the format of the HTTP API."""
    shown = (
        f"{{Suffrage:{_SUFFRAGE[server.role]} ID:{server.id} Address:{server.address}}}"
        for server in configuration.servers
    )
    return f"[{' '.join(shown)}]"


_SUFFRAGE = {VotingRole.VOTER: "Voter", VotingRole.LEARNER: "Nonvoter"}
