"""The main loop of the sidecar: applies a first configuration, and then each change."""

import math
import random
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final

from registry.cli.appconfig.installer import NotReloaded
from registry.cli.appconfig.instance import Reporter
from registry.cli.appconfig.last_good import LastGood
from registry.cli.appconfig.source import Missing, Result, Source, Unusable, is_outage
from registry.cli.appconfig.supervisor import Changed
from registry.cli.appconfig.target import Target
from registry.client import AgentUnreachable, ApiError
from registry.errors import RegistryError
from registry.runtime.backoff import Backoff, retry_pause_s

#: How long one request waits for a change.
WAIT_S: Final = 300

#: The pauses before a rejected configuration is tried again. The cause may have been local and
#: temporary, such as a full disk.
RETRY = Backoff(2.5, WAIT_S)


class Sidecar:
    """Fetches configurations from a source and installs them on this host.

    Only `write_again` may be called from a second thread.
    """

    def __init__(
        self,
        source: Source,
        target: Target,
        last_good: LastGood | None,
        reporter: Reporter,
        say: Callable[[str], None],
    ) -> None:
        self._source = source
        self._target = target
        self._last_good = last_good
        self.reporter = reporter
        self._say = say
        #: Any thread may set it, to end `follow`.
        self.ended = threading.Event()
        self._installing = threading.RLock()
        self._applied: Result | None = None
        self._failures = 0
        self._said = ""

    @property
    def has_rollouts(self) -> bool:
        return self._source.has_rollouts

    def start(self, patience_s: float, *, survives_rejection: bool) -> Changed:
        """Apply the agent's configuration, or else the cached copy. Raises `RegistryError`.

        Without a cached copy, it waits up to `patience_s` for an unreachable agent. It waits as
        long for an application or a file that has not been released yet.
        """
        deadline = time.monotonic() + patience_s
        wait_s = 0
        while True:
            try:
                return self._take(self._source.get(wait_s))
            except RegistryError as error:
                self._note(error)
                is_rejected = isinstance(error, Unusable) and not isinstance(error, Missing)
                may_fall_back = is_outage(error) or (is_rejected and survives_rejection)
                if may_fall_back and self._failures == 1 and (change := self._from_disk(error)):
                    return change
                left_s = deadline - time.monotonic()
                if not (is_outage(error) or isinstance(error, Missing)) or left_s <= 0:
                    raise
                awaited = "the agent" if is_outage(error) else "a release"
                self._say_once(f"waiting for {awaited}", error)
                wait_s = math.ceil(min(left_s, WAIT_S))
                if not self._source.can_wait:
                    self._pause(error)

    def follow(self, settle_s: float, on_change: Callable[[Changed], None]) -> None:
        """Apply each new configuration once it has been stable for `settle_s`, until `ended`.

        After a failure, the program keeps its configuration.
        """
        while not self.ended.is_set():
            try:
                wait_s = RETRY.pause_s(self._failures) if self._failures else WAIT_S
                result = self._settled(self._source.get(wait_s), settle_s)
                if (result != self._applied or self._failures) and not self.ended.is_set():
                    on_change(self._take(result))
            except RegistryError as error:
                self._note(error)
                self._say_once("no new configuration is applied", error)
                if not self._source.can_wait:
                    self._pause(error)

    def write_again(self) -> None:
        """Install the present configuration again, in case its files were edited or deleted."""
        with self._installing:
            if self._applied is None:
                self._say("there is no release to write yet")
                return
            try:
                self._install(self._applied)
            except Unusable as error:
                self._say(f"cannot write {self._applied.name} again: {error}")
            else:
                self._say(f"the files have the content of {self._applied.name}")

    def _install(self, result: Result) -> Changed:
        with self._installing:
            try:
                change = self._target.apply(result)
            except NotReloaded:
                self._applied = result  # its files stay, so `write_again` must not replace them
                raise
            self._applied = result
            return change

    def _settled(self, result: Result, settle_s: float) -> Result:
        """Wait until the content has not changed for `settle_s`, and return it."""
        known = self._applied.bodies if self._applied else None
        while result.bodies != known and not self.ended.wait(settle_s):
            known = result.bodies
            result = self._source.get()
        return result

    def _take(self, result: Result) -> Changed:
        try:
            change = self._install(result)
        except Unusable as error:
            if self._last_good and isinstance(error, NotReloaded):
                self._last_good.save(result)  # or our next start would write the former files
            raise Unusable(f"{result.name} is rejected: {error}", error.kind) from error
        if self._last_good:
            self._last_good.save(result)
        self._failures = 0
        self._said = ""
        self.reporter.accepts()
        return replace(change, is_canary=result.is_canary)

    def _from_disk(self, cause: RegistryError) -> Changed | None:
        if self._last_good and (result := self._last_good.load()):
            with suppress(Unusable):
                change = self._install(result)
                self._say_once(f"starting with release {result.release} from the disk", cause)
                return change
        return None

    def _note(self, error: RegistryError) -> None:
        self._failures += 1
        if isinstance(error, Unusable):
            self.reporter.rejects(error.kind, self._source.release)
        elif isinstance(error, ApiError) and error.status in (401, 403) and self._last_good:
            # Delete the cached copy, or it would bypass this denial in the next outage.
            self._last_good.delete()

    def _say_once(self, consequence: str, error: RegistryError) -> None:
        # Treat all `AgentUnreachable` errors as one: the URL in their text differs between
        # attempts.
        cause = "unreachable" if isinstance(error, AgentUnreachable) else str(error)
        if cause != self._said:
            self._said = cause
            self._say(f"{consequence}: {error}")

    def _pause(self, error: RegistryError) -> None:
        self.ended.wait(retry_pause_s(self._failures, random.Random(), is_outage=is_outage(error)))
