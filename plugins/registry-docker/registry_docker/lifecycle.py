"""Decides whether a container runs, is stopping, has stopped or has failed. It reads no clock.

The exit code cannot tell a stop from a failure, because `docker stop` often ends in 137 or 143.
Docker's events can:

    docker stop    kill (the stop signal), perhaps kill (9), then die and stop in either order
    docker rm -f   kill (9), die, destroy
    docker kill    kill (9), die
    a crash        die, and with `--rm` also destroy

Nothing tells how long a stop may take: `docker stop -t` and the daemon's `default-stop-timeout` are
not announced. So a container is stopping from its stop signal until it ends or starts again.
"""

import math
import signal
from collections.abc import Mapping
from dataclasses import dataclass, field

from msgspec.structs import replace

from registry.hooks import SourcedService

from .container import Container

#: The exit codes after a success and after Ctrl-C.
CLEAN_CODES = (0, 130)
#: The exit codes after SIGKILL and SIGTERM. If the events were missed, they count as a stop.
STOP_CODES = (137, 143)

#: A container loops after this many crashes in a row.
LOOP_CRASHES = 3
#: Shorter runs do not count: Docker delays their restarts, so they show as failures already.
LOOP_RUN_S_MIN = 10
#: A run of this length ends a loop.
STABLE_S = 120

_LOOPING = "The container keeps crashing"
_FAILED = "The container has failed with exit code"


@dataclass(slots=True)
class Lifecycle:
    """What is known of one container. Times are in seconds since 1970."""

    container: Container | None = None
    #: The instances as of the last time that the container ran.
    services: list[SourcedService] = field(default_factory=list)
    #: By signal number: when Docker last sent that signal to this run of the container.
    signalled_s: dict[int, float] = field(default_factory=dict)
    #: None while the container runs.
    exited_s: float | None = None
    exit_code: int = 0
    #: Whether the exit needs no attention, because the container was stopped, removed or replaced.
    is_dismissed: bool = False
    is_removed: bool = False
    #: When this run began, or None if it has ended or its start event was missed.
    started_s: float | None = None
    #: The crashes in a row that count toward a loop.
    crashes: int = 0
    looping_until_s: float = -math.inf

    def note_event(self, action: str, attributes: Mapping[str, str], now_s: float) -> None:
        if action == "start":
            # A failure stays listed until the new run has been read.
            if self.exited_s is not None and not self.has_failed:
                self.services = []
                self.exited_s = None
            self.is_dismissed = False
            self.signalled_s.clear()
            self.started_s = now_s
        elif action == "kill":
            self.signalled_s[_number(attributes, "signal")] = now_s
        elif action == "die":
            self.exited_s = now_s
            self.exit_code = _number(attributes, "exitCode")
            self._count_crash(now_s)
        elif action == "stop":
            self.is_dismissed = True
            self._end_loop()
        elif action == "destroy":
            self.note_removal()

    def _count_crash(self, now_s: float) -> None:
        run_s = 0 if self.started_s is None else now_s - self.started_s
        self.started_s = None
        if not self.has_failed or run_s >= STABLE_S:
            self._end_loop()
        elif run_s >= LOOP_RUN_S_MIN:
            self.crashes += 1
        if self.crashes >= LOOP_CRASHES:
            self.looping_until_s = now_s + STABLE_S

    def _end_loop(self) -> None:
        self.crashes = 0
        self.looping_until_s = -math.inf

    def note_removal(self) -> None:
        self.is_removed = True
        removes_itself = self.container is not None and self.container.host_config.auto_remove
        if not removes_itself or signal.SIGKILL in self.signalled_s:
            self.is_dismissed = True

    def note_state(
        self, container: Container, services: list[SourcedService], *, missed_events: bool
    ) -> None:
        """Take Docker's description of the container, and the instances that follow from it."""
        self.container = container
        state = container.state
        # When Docker restarts, it starts its containers before anybody can follow its events.
        if state.started_at.timestamp() > max(self.signalled_s.values(), default=0):
            self.signalled_s.clear()
        if state.is_running:
            self.services = services
            self.exited_s = None
            self.is_dismissed = False
            return
        is_looping = state.status == "restarting"
        if self.exited_s is None and (self.services or is_looping):
            self.exited_s = state.finished_at.timestamp()
            self.exit_code = state.exit_code
            was_failed = any(each.output.startswith(_FAILED) for each in self.services)
            if missed_events and not (is_looping or state.oom_killed or was_failed):
                self.is_dismissed |= state.exit_code in STOP_CODES
        if self.exited_s is not None:
            self.services = self.services or services

    @property
    def has_failed(self) -> bool:
        if self.exited_s is None or self.is_dismissed or self.exit_code in CLEAN_CODES:
            return False
        return not self._has_stop_signal

    def changes_at_s(self, keep_failed_s: float) -> tuple[float, ...]:
        """Return when `listed` changes without a further event. The times may have passed."""
        if self.exited_s is None:
            return (self.looping_until_s,)
        return (self.exited_s + keep_failed_s,)

    def listed(self, now_s: float, keep_failed_s: float) -> list[SourcedService]:
        """Return the instances that belong in the catalog now."""
        if self.exited_s is None:
            if self._has_stop_signal or self.is_dismissed or self.is_removed:
                return []
            return self._looping_services() if now_s < self.looping_until_s else self.services
        if now_s >= self.exited_s + keep_failed_s or not self.has_failed:
            return []
        # The labels' check ends, because Docker may give the address to another container.
        output = f"{_FAILED} {self.exit_code}"
        return [replace(it, status="critical", output=output, check=None) for it in self.services]

    def _looping_services(self) -> list[SourcedService]:
        """Return the instances as critical, except where a check tells whether they serve."""
        if self.container and self.container.state.health_status:
            return self.services
        return [
            it if it.check else replace(it, status="critical", output=_LOOPING)
            for it in self.services
        ]

    @property
    def _has_stop_signal(self) -> bool:
        container = self.container
        return container is not None and container.config.stop_signal_number in self.signalled_s


def _number(attributes: Mapping[str, str], name: str) -> int:
    """Return a number of an event, or -1. Docker mixes the labels into the attributes."""
    try:
        return int(attributes.get(name, "0"))
    except ValueError:
        return -1
