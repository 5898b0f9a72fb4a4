"""Reads the private state of a server's consensus for the checks."""

from typing import NamedTuple

from registry.raft.messages import Configuration
from registry.raft.ready import RaftRole
from registry.raft.shell.driver import RaftDriver


class CoreState(NamedTuple):
    """A core between two steps of its driver."""

    term: int
    is_leader: bool
    last_index: int
    commit_index: int
    commit_term: int | None
    applied_index: int
    configuration: Configuration
    #: The latest configuration in the stored log; None while entries wait to be written.
    stored_configuration: Configuration | None


def core_state(driver: RaftDriver) -> CoreState:
    core = driver._state.core
    log = driver._state.core._log
    return CoreState(
        core.term,
        core.role is RaftRole.LEADER,
        log.last_index,
        log.commit_index,
        log.term(log.commit_index),
        log.applied_index,
        core.configuration,
        None if log.has_unsaved else driver._log.configuration,
    )


def is_on_raft(driver: RaftDriver) -> bool:
    return not driver._state.core.config.log_generation.name


def has_lease(driver: RaftDriver, clock_s: float) -> bool:
    """Whether the core has a lease at this time of its own clock, even if its process is paused."""
    replica = driver._state.core._replica
    late_s = clock_s - driver._loop.ticks.next_at_s
    due_ticks = 0 if late_s < 0 else 1 + int(late_s / driver._loop.ticks._tick_s)
    replica.now += due_ticks
    index = driver._state.core.lease_read_index()
    replica.now -= due_ticks
    return index is not None
