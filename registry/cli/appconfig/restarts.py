"""Keeps an instance out of service discovery while `appconfig exec` restarts its program.

The instance stays registered, so a rollout sees no departure. It gets a second check, the restart
check, which is critical from before the old program is stopped until the new program passes it.
Meanwhile the instance's usual check tolerates failures for the grace time, so that it ends no
session and raises no alarm. The agent runs both checks, so a failed restart turns critical even if
this process is killed. Agents and servers of every version understand these requests.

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

from registry.cli.appconfig.reporting import Instance
from registry.cli.appconfig.source import is_outage
from registry.client import key_path
from registry.errors import RegistryError
from registry.runtime.backoff import retry_pause_s
from registry.values.catalog import CRITICAL, RESTART_NAME, RESTART_REASON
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
        threading.Thread(target=self._run, name="restarts", daemon=True).start()

    def leave(self, then: Callable[[], None], *, is_final: bool) -> None:
        if failure := " ".join(self._failure.split()):
            self._say(f"the program has not passed its check since its restart: {failure}")
        turn = self._enter(_Phase.ENDING if is_final else _Phase.STOPPING)
        threading.Thread(target=self._drain, args=[turn, then], daemon=True).start()

    def rejoin(self) -> None:
        with self._changed:
            if self._wanted is not _Phase.SERVING:  # a program that has crashed did not leave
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
                    is_ours = self._send(phase)
                    self._note_answer(turn, has_effect=is_ours)
                    if not is_ours:
                        continue
                    is_sent = True
                    if phase is _Phase.STOPPING and self._has_new_grace():
                        self._send(phase)
                if phase is _Phase.STARTING and not self._has_passed(turn):
                    pause_s = _INTERVAL_S
            except RegistryError as error:
                self._note_answer(turn, has_effect=is_sent)
                if not failures:
                    verb = "deregister" if phase is _Phase.ENDING else "update the checks of"
                    self._say(f"cannot {verb} the instance: {error}")
                failures += 1
                pause_s = retry_pause_s(failures, random.Random(), is_outage=is_outage(error))

    def _note_answer(self, turn: int, *, has_effect: bool) -> None:
        with self._changed:
            self._answer = turn, has_effect
            self._changed.notify_all()

    def _send(self, phase: _Phase) -> bool:
        """Tell the agent about a phase. Returns False if the instance is no longer ours."""
        instance = self._instance
        if phase is _Phase.ENDING:
            instance.deregister()
            return True
        is_ours = instance.set_restart_checks(self._checks(phase))
        if is_ours and phase is _Phase.STOPPING:
            # A replaced check keeps its status, and the last restart may just have passed.
            instance.client.put(key_path("/v1/agent/check/fail", instance.restart_id))
        return is_ours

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
