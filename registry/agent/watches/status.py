"""What `registry watches` shows. It contains no token, watched value or output of a handler."""

from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Any, Final, Literal

from registry.values.definitions import WatchDefinition
from registry.values.telemetry.log_fields import LogFields

#: The index, the value, and a text that says why data is hidden or missing, or "".
Results = AsyncIterator[tuple[int, Any, str]]
#: The value of a result that has nothing for the handler, as before an application's first release.
NO_DATA: Final = object()


class HandlerFailed(Exception):
    """A built-in handler has failed. The message is free of secrets; `details` are for the log.

    `is_transient` means that the handler was unreachable or busy, so another try may succeed.
    """

    def __init__(
        self, text: str, details: LogFields | None = None, *, is_transient: bool = False
    ) -> None:
        super().__init__(text)
        self.details = details or LogFields()
        self.is_transient = is_transient


@dataclass(slots=True)
class WatchStatus:
    """How one watch has fared since it was defined, or since the agent started."""

    runs: int = 0
    #: When the latest run began, in milliseconds since 1970. 0 before the first run.
    last_run_ms: int = 0
    #: A watch is "waiting" until its first data arrive.
    result: Literal["waiting", "running", "ok", "failed", "retrying"] = "waiting"
    #: Why the latest finished run failed, that the handler hangs, or "".
    error: str = ""
    #: Why the watch cannot read its data, or a part of it. Else "".
    read_error: str = ""


@dataclass(slots=True)
class WatchList:
    """The current watches of an agent. The runner and the HTTP API share it as a facade's part."""

    entries: list[tuple[WatchDefinition, WatchStatus]] = field(default_factory=list)
