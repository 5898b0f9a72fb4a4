"""Tells the agent which release an instance runs, so that it can take part in canaries."""

from __future__ import annotations

import random
import threading
from collections.abc import Callable
from typing import Final

from registry.client import ApiError, Client, Response, key_path
from registry.errors import RegistryError
from registry.runtime.backoff import retry_pause_s

#: A program may register its instance itself, once it has started. It gets this many attempts.
_UNKNOWN_ATTEMPTS_MAX: Final = 36

#: A restore, or the removal of the node, drops a report without notice. So it is repeated.
REPEAT_S = 60.0


def release_of(response: Response) -> int:
    """The number of the release in a configuration's response; 0 = none."""
    text = response.headers.get("x-registry-release", "")
    return int(text) if text.isdecimal() else 0


def send_report(
    client: Client,
    app: str,
    instance: str,
    release: int,
    error: str = "",
    is_repeated: bool = False,
) -> None:
    """Raises `RegistryError`."""
    body = {"Instance": instance, "Release": release, "Error": error, "Repeated": is_repeated}
    client.put(f"{key_path('/v1/appconfig', app)}/running", json_body=body)


class Reporter:
    """Sends the newest report, in the thread that calls `run`. Any thread may change it."""

    def __init__(self, send: Callable[[int, str, bool], None], say: Callable[[str], None]) -> None:
        self._send, self._say = send, say
        self._changed = threading.Condition()
        self._release, self._error = 0, ""
        self._is_due = self._is_closed = False

    def runs(self, release: int) -> None:
        """The program has this release now."""
        self._set(release, "")

    def rejects(self, error: str) -> None:
        """The newest configuration cannot be used, so the program keeps its release."""
        with self._changed:
            self._set(self._release, error)

    def _set(self, release: int, error: str) -> None:
        with self._changed:
            self._release, self._error, self._is_due = release, error, True
            self._changed.notify()

    def close(self) -> None:
        with self._changed:
            self._is_closed = True
            self._changed.notify()

    def run(self) -> None:
        """Run until `close`. It retries while the agent is away or does not know the instance."""
        failures, said, repeat_s = 0, "", None
        while True:
            with self._changed:
                pause_s = retry_pause_s(failures, random.Random()) if failures else repeat_s
                if self._changed.wait_for(lambda: self._is_due or self._is_closed, pause_s):
                    failures = 0
                if self._is_closed:
                    return
                is_repeated = not (self._is_due or failures)
                self._is_due, report = False, (self._release, self._error, is_repeated)
            repeat_s = REPEAT_S
            try:
                self._send(*report)
                failures = 0
            except RegistryError as error:
                if is_repeated:
                    continue
                failures += 1
                if not _may_pass(error, failures):
                    failures = 0
                    if said != str(error):
                        said = str(error)
                        self._say(f"cannot report the release, which canaries need: {said}")


def _may_pass(error: RegistryError, failures: int) -> bool:
    if not isinstance(error, ApiError) or error.is_transient:
        return True
    return error.status == 404 and failures < _UNKNOWN_ATTEMPTS_MAX
