"""Keeps an instance out of service discovery while `appconfig exec` restarts its program.

The instance stays registered, so a rollout sees no departure. It gets a further check, the restart
check, which is critical from before the old program is stopped until the new program is ready.

If this process has registered the instance, the restart check is a copy of its usual check, which
meanwhile tolerates failures for the grace time, so that it ends no session and raises no alarm. The
agent runs both checks, so a failed restart turns critical even if this process is killed.

The checks of another's service are not ours to change or to copy. So the agent keeps its restart
check (`registry.agent.local.restarts`), and is only told when the program stops and starts.

Maintenance mode would not do: a rollout takes it for a departure, and it belongs to the operator.
"""

import enum
import math
import random
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from registry.cli.appconfig.instance import Instance
from registry.cli.appconfig.source import RESPONSE_S, is_outage
from registry.client import ApiError, key_path
from registry.errors import RegistryError
from registry.runtime.backoff import retry_pause_s
from registry.values.catalog import (
    CRITICAL,
    RESTART_LEASE_S,
    RESTART_NAME,
    RESTART_PATH,
    RESTART_REASON,
)
from registry.values.text.durations import SECOND, parse_duration

#: The grace time until a rollout of the application has told its own.
_GRACE_S: Final = 30.0
#: The interval of the restart check, which is the shortest that an agent allows. No request blocks
#: on an agent's own checks, so the result is fetched at the same interval.
_INTERVAL_S: Final = 1.0
#: The least time that the agent gets to answer, however short the drain is.
_ANSWER_S: Final = 1.0
#: The time limit for fetching the grace time. The restart goes on meanwhile.
_TERMS_S: Final = 5.0
#: How often the agent is told that the program of another's service is still stopping.
_RENEWAL_S: Final = RESTART_LEASE_S / 4


class _Phase(enum.Enum):
    SERVING = enum.auto()
    STOPPING = enum.auto()
    STARTING = enum.auto()
    ENDING = enum.auto()


class Restarts:
    """The supervisor's `Discovery`. Its thread tells the agent about the newest phase."""

    def __init__(self, instance: Instance, drain_s: float, say: Callable[[str], None]) -> None:
        self._instance = instance
        self._drain_s = max(0.0, drain_s)
        self._say = say
        self._grace_s = _GRACE_S
        self._changed = threading.Condition()
        self._wanted = _Phase.SERVING
        #: Counts the changes of `_wanted`.
        self._turn = 0
        #: The last turn for which the agent was asked, and whether the request had an effect.
        self._answer = 0, False
        #: The output of the restart check, while the new program fails it.
        self._failure = ""
        self._has_started = False
        self._refusal = ""  # as last said
        threading.Thread(target=self._run, name="restarts", daemon=True).start()

    def leave(self, then: Callable[[], None], *, is_final: bool) -> None:
        if failure := " ".join(self._failure.split()):
            self._say(f"the program has not passed its check since its restart: {failure}")
        turn = self._enter(_Phase.ENDING if is_final else _Phase.STOPPING)
        threading.Thread(target=self._drain, args=[turn, then], daemon=True).start()

    def rejoin(self) -> None:
        with self._changed:
            # A program that has crashed did not leave. Before the first start, our predecessor may.
            may_be_out = self._instance.is_guest and not self._has_started
            self._has_started = True
            if may_be_out or self._wanted is not _Phase.SERVING:
                self._enter(_Phase.STARTING)

    def _enter(self, phase: _Phase) -> int:
        with self._changed:
            self._wanted = phase
            self._failure = ""
            self._turn += 1
            self._changed.notify_all()
            return self._turn

    def _drain(self, turn: int, then: Callable[[], None]) -> None:
        """Give callers time to notice that the instance has left, unless it could not leave."""
        with self._changed:
            self._changed.wait_for(lambda: self._answer[0] >= turn, max(self._drain_s, _ANSWER_S))
            has_left = self._answer == (turn, True)
        if has_left:
            time.sleep(self._drain_s)
        then()

    def _run(self) -> None:
        turn = 0
        failures = 0
        is_sent = False
        pause_s: float | None = None
        while True:
            with self._changed:
                if self._turn == turn:
                    self._changed.wait(pause_s)
                if self._turn != turn:
                    turn = self._turn
                    failures = 0
                    is_sent = False
                phase = self._wanted
            pause_s = None
            try:
                if not is_sent:
                    is_sent = self._send(phase)
                    if not is_sent:
                        pause_s = self._send_as_guest(phase, turn)
                        continue
                    self._note_answer(turn, has_effect=True)
                    if phase is _Phase.STOPPING and self._has_new_grace():
                        self._send(phase)
                if phase is _Phase.STARTING and not self._has_passed(turn):
                    pause_s = _INTERVAL_S
            except RegistryError as error:
                self._note_answer(turn, has_effect=is_sent)
                if not failures:
                    is_removal = phase is _Phase.ENDING and not self._instance.is_guest
                    verb = "deregister" if is_removal else "update the checks of"
                    self._say(f"cannot {verb} the instance: {error}")
                failures += 1
                pause_s = retry_pause_s(failures, random.Random(), is_outage=is_outage(error))

    def _note_answer(self, turn: int, *, has_effect: bool) -> None:
        with self._changed:
            self._answer = turn, has_effect
            self._changed.notify_all()

    def _send(self, phase: _Phase) -> bool:
        """Tell the agent about a phase. Returns False unless the instance is ours, with callers."""
        instance = self._instance
        if instance.service is None or instance.service.has_heartbeat:
            return False
        if phase is _Phase.ENDING:
            instance.deregister()
            return not instance.is_guest
        is_ours = instance.set_restart_checks(self._checks(phase))
        if is_ours and phase is _Phase.STOPPING:
            # A replaced check keeps its status, and the last restart may just have passed.
            instance.client.put(key_path("/v1/agent/check/fail", instance.restart_id))
        return is_ours

    def _send_as_guest(self, phase: _Phase, turn: int) -> float | None:
        """Tell the agent about a phase of another's service. Return when to repeat that."""
        instance = self._instance
        has_left = False
        if instance.is_guest and instance.follows:
            if phase is _Phase.STARTING and not self._tell_start():
                self._note_answer(turn, has_effect=False)
                return _RENEWAL_S
            if phase in (_Phase.STOPPING, _Phase.ENDING):
                has_left = self._tell_stop(is_renewal=self._answer == (turn, True))
        with self._changed:
            self._note_answer(turn, has_effect=has_left)
            if self._turn == turn and phase is _Phase.STARTING:
                self._wanted = _Phase.SERVING  # the agent does the rest
        return _RENEWAL_S if has_left else None

    def _tell_stop(self, *, is_renewal: bool) -> bool:
        """Return whether the instance is out of discovery. The last healthy instance stays."""
        try:
            return self._instance.client.put(*self._target, timeout=RESPONSE_S).json() is True
        except ApiError as error:
            if is_outage(error):
                raise
            # A program that registers itself deregisters while it stops.
            if not is_renewal and self._refusal != str(error):
                self._refusal = str(error)
                self._say(f"the instance stays in discovery during restarts: {error}")
            return False

    def _tell_start(self) -> bool:
        """Return False if it must be repeated: a service without checks stays out until then."""
        try:
            self._instance.client.delete(*self._target, timeout=RESPONSE_S)
        except RegistryError as error:
            return not is_outage(error)
        return True

    @property
    def _target(self) -> tuple[str, dict[str, str | None]]:
        return key_path(RESTART_PATH, self._instance.id), {"node": self._instance.node or None}

    def _checks(self, phase: _Phase) -> list[dict[str, Any]] | None:
        if phase is _Phase.SERVING:
            return None
        assert self._instance.service is not None
        usual = self._instance.service.check
        interval_s = max(parse_duration(usual["Interval"]) / SECOND, _INTERVAL_S)
        failures = math.ceil(self._grace_s / interval_s) + 1
        own = {"CheckID": f"service:{self._instance.id}", "FailuresBeforeCritical": failures}
        restart = {"CheckID": self._instance.restart_id, "Name": RESTART_NAME}
        restart["Notes"] = RESTART_REASON
        if phase is _Phase.STARTING:
            return [usual | own, usual | restart | {"Interval": f"{_INTERVAL_S}s"}]
        # The old program would pass a probe, so for now this is a TTL that nothing renews.
        expiry = usual["DeregisterCriticalServiceAfter"]
        return [usual | own, restart | {"TTL": expiry, "DeregisterCriticalServiceAfter": expiry}]

    def _has_new_grace(self) -> bool:
        """Fetch the grace time of the application's rollout, and return whether it has changed."""
        before = self._grace_s
        with suppress(RegistryError):  # without the servers, the last known time will do
            path = key_path("/v1/release/rollout", self._instance.app)
            rollout = self._instance.client.get(
                path, {"stale": True, "brief": True}, timeout=_TERMS_S
            ).json()
            if terms := rollout.get("Terms"):
                self._grace_s = parse_duration(terms["Grace"]) / SECOND or before
        return self._grace_s != before

    def _has_passed(self, turn: int) -> bool:
        """End the restart if the new program has passed its check."""
        check = self._instance.checks().get(self._instance.restart_id, {})
        has_passed: bool = check.get("Status") != CRITICAL
        with self._changed:
            if self._turn == turn and has_passed:
                self._enter(_Phase.SERVING)
            elif self._turn == turn:
                self._failure = check["Output"]
        return has_passed
