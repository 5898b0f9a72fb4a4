"""The protocols between a server and its replicated log, which Raft or a log engine keeps.

Requests need only `Consensus`. `ClusterConsensus` adds the management of the cluster.
`registry.raft.shell.driver.RaftDriver` implements both, and documents the errors of each call.
"""

from asyncio import Event, Future
from collections.abc import Callable
from typing import Any, Protocol

from registry.raft.membership import ConfigChange, Seal
from registry.raft.messages import AnyMessage, Configuration, Entry, LogGeneration, LogPosition
from registry.raft.ready import RoleChange
from registry.raft.shell.reports import EngineHealth, FollowerView, LogStatus
from registry.values.telemetry.publisher import Publisher


class Consensus(Protocol):
    """Orders writes and admits reads. On a follower, proposals and barriers raise `NotLeader`."""

    #: Publishes each change of role or leader, before any waiting request learns of it.
    role_changes: Publisher[RoleChange]
    #: Set while this leader is known to be reachable. Only then may it mark silent agents as
    #: failed, and expire sessions.
    can_detect_failures: Event
    #: Returns the name of the server with an id, for logs and errors; the id if it is unknown.
    name_of: Callable[[str], str]

    async def run(self) -> None:
        """Apply committed commands until cancelled."""

    def submit(self, data: bytes) -> Future[Any]:
        """Propose a command. The future has its result once it is durable and applied."""

    def validate_size(self, size: int) -> None:
        """Raise `TooLarge` if `submit` would refuse a command of this size."""

    async def barrier(self) -> None:
        """Return once all earlier proposals are applied here."""

    async def read_barrier(self, consistent: bool) -> None:
        """Return once the local state may answer a read (R-34 to R-36)."""

    def try_lease_read(self) -> bool:
        """Whether the local state may answer a default read without a barrier."""

    def last_contact_ms(self) -> int:
        """The age of the local state, for stale reads."""

    @property
    def is_leader(self) -> bool: ...

    @property
    def leader_id(self) -> str:
        """The leader's id as this server knows it, or "" if unknown."""

    @property
    def outage(self) -> str:
        """Why the log engine keeps the cluster from having a leader; "" if it does not."""

    @property
    def is_refusing(self) -> bool:
        """Whether this server must neither answer nor forward requests."""

    @property
    def cluster_id(self) -> str: ...


class ClusterConsensus(Consensus, Protocol):
    """`Consensus`, plus changing and reporting the list of servers and the log engine."""

    server_id: str
    engine_health: EngineHealth
    #: Engine name -> why a new server's search for its cluster in that engine failed.
    search_failures: dict[str, str]
    failures: Publisher[Exception]

    # The list of servers, and migrations

    @property
    def configuration(self) -> Configuration: ...
    def configuration_at(self, index: int) -> Configuration: ...
    @property
    def is_configuration_committed(self) -> bool: ...
    async def change_configuration(self, change: ConfigChange | Seal) -> None: ...
    async def wait_until_removed(self) -> None: ...
    async def prepare_seal(self, engine: str) -> Seal: ...
    async def validate_seal(self, seal: Seal) -> None: ...
    async def wait_for_snapshot(self, log_generation: LogGeneration) -> None: ...

    # Entering a cluster

    @property
    def is_blank(self) -> bool: ...
    @property
    def is_quarantined(self) -> bool: ...
    async def bootstrap(self, configuration: Configuration) -> None: ...
    async def adopt_cluster(self, cluster_id: str) -> None: ...
    @property
    def is_founding(self) -> bool: ...
    async def take_over(self, *, force: bool) -> None: ...
    async def resume(self, term: int, position: LogPosition) -> None: ...

    # Leadership

    def campaign(self) -> None: ...

    def set_gauges(self) -> None: ...
    async def transfer(self, target: str | None = None) -> None: ...
    async def wait_for_leader(self) -> str: ...

    # Input from the network and from reloads

    def receive(self, message: AnyMessage) -> None: ...
    def unreachable(self, peer: str) -> None: ...
    def gone(self, peer: str) -> None: ...
    def reopen_log(self) -> None: ...

    # Progress

    async def mark(self, data: bytes) -> None: ...
    @property
    def term(self) -> int: ...
    @property
    def last_term(self) -> int: ...
    @property
    def last_index(self) -> int: ...
    @property
    def commit_index(self) -> int: ...
    @property
    def applied_index(self) -> int: ...
    @property
    def commit_position(self) -> LogPosition: ...
    @property
    def durable_position(self) -> LogPosition: ...
    def stored_entries(self, first: int, max_bytes: int) -> list[Entry]: ...
    def followers(self) -> dict[str, FollowerView]: ...
    def snapshot_progress(self) -> str: ...
    def statistics(self) -> dict[str, str]: ...


def log_status(consensus: ClusterConsensus) -> LogStatus:
    """Return which engine holds the log, and whether this server can use that engine."""
    log_generation = consensus.configuration.log_generation
    health = consensus.engine_health
    error = health.condition.problem
    if consensus.outage and not error:
        error = f"{consensus.outage}; another server may know more"
    epoch = max(0, consensus.term - log_generation.first_term) if log_generation.name else 0
    engine = log_generation.engine or "raft"
    return LogStatus(
        engine,
        not error,
        log_generation.name,
        epoch,
        error,
        health.failures,
        serving=not health.refusal,
        host=health.description.host,
        warnings=health.warnings,
        waiting=consensus.is_founding,
    )
