"""Ends the agent's process within a time limit, even if a part of it hangs.

A graceful exit hands over leadership, closes the connections and the store, and returns. A disk
that hangs can block each of these steps, and also the interpreter, which joins its threads at exit.
Such a server keeps its ports and its place in the cluster, but serves no request. After the time
limit the process therefore calls `os._exit`. As in a crash, no acknowledged write is lost.

One case remains: `write` of the default engine holds the interpreter's lock (see
`registry.storage.rocks`). While the file system blocks all writes, the process cannot handle
SIGTERM, and only SIGKILL ends it.
"""

import errno
import faulthandler
import logging
import os
import threading
import time
from pathlib import Path
from typing import NoReturn

from registry.agent.process.pid_file import remove_pid_file
from registry.errors import (
    Corrupt,
    DiskFull,
    DuplicateServer,
    LeftOut,
    OtherFormat,
    PluginStoreError,
    RegistryError,
    StorageError,
    skip_remedy,
)
from registry.runtime import start_state

logger = logging.getLogger("registry.agent")

#: Limit for a graceful exit after a failure. A failed server must be gone within five seconds.
FAILED_S = 3.0

#: Limit for closing everything once the other agents know that this one stops. It usually takes
#: half a second.
CLOSING_S = 6.0

#: Limit for the event loop to react to a signal.
REACTION_S = 5.0

#: Limits from a signal to the exit, without and with leaving the cluster. It usually takes a few
#: seconds.
STOPPING_S, LEAVING_S = 20.0, 90.0

#: Limit for writing the last log line, because the log may be on the disk that hangs.
_LAST_LOG_S = 0.5

#: If our watchdog thread has not ended the process this long after the deadline, `faulthandler`
#: does. Its timer works even if a hanging thread holds the GIL.
_WITHOUT_INTERPRETER_S = 1.0

#: Sockets and timeouts raise `OSError` too, so only these errors point to the disk.
_DISK_ERRORS = (errno.EIO, errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EFBIG)


class ShutdownWatchdog:
    """Sets time limits for the exit of the process. Thread-safe."""

    def __init__(self, pid_file: str) -> None:
        self._pid_file = pid_file
        self._limits = 0  # number of limits set so far; only the latest applies
        self._is_failing = False
        self._null_file = Path(os.devnull).open("w")  # noqa: SIM115 - until the process ends

    def failed(self, cause: Exception) -> None:
        """Limit the time to exit after a failure. Later calls of `exit_after` do not change this
        limit."""
        self.exit_after(FAILED_S, exit_reason(cause))
        self._is_failing = True

    def exit_after(self, seconds: float, reason: str) -> None:
        """Exit after `seconds` if the process still runs then; replaces an earlier limit."""
        if self._is_failing:
            return
        self._limits += 1
        number = self._limits

        def leave() -> None:
            time.sleep(seconds)
            if number == self._limits:
                self.exit_now(f"the agent did not end within {seconds:g} s and is killed: {reason}")

        threading.Thread(target=leave, name="shutdown-watchdog", daemon=True).start()
        # As a fallback that needs no GIL, let `faulthandler` exit too. Its traceback is discarded,
        # because it would bury the last lines of the log.
        faulthandler.dump_traceback_later(
            seconds + _WITHOUT_INTERPRETER_S, exit=True, file=self._null_file
        )

    def exit_now(self, reason: str) -> NoReturn:
        """Log the reason and exit with status 1, without closing anything."""

        def log_reason() -> None:
            remove_pid_file(self._pid_file)
            logger.error("%s", reason)
            print(f"==> {reason}", file=start_state.stderr(), flush=True)

        try:
            telling = threading.Thread(target=log_reason, name="last-words", daemon=True)
            telling.start()
            telling.join(_LAST_LOG_S)
        finally:
            os._exit(1)


def _engine_reason(cause: PluginStoreError) -> str:
    text = f"{cause}: see the log, then repair the plugin or what it depends on"
    if not cause.entries:
        return text
    if len(cause.entries) > 1:
        return f"{text}. If one entry of the log causes this, the next start names that entry"
    ((index, term),) = cause.entries
    return (
        f"cannot apply entry {index} of term {term}: {text}. "
        f"Only if every server stops at this entry, {skip_remedy(index, term)}"
    )


def exit_reason(cause: Exception) -> str:
    """Return why the agent stops, and what an operator should do."""
    text = str(cause) or type(cause).__name__
    if isinstance(cause, DiskFull | Corrupt | DuplicateServer | LeftOut | OtherFormat):
        return text  # it already names the remedy
    if isinstance(cause, OSError) and not (cause.filename or cause.errno in _DISK_ERRORS):
        return f"{type(cause).__name__}: {text}: the traceback is in the log"
    if isinstance(cause, PluginStoreError):
        return _engine_reason(cause)
    if isinstance(cause, StorageError | OSError):
        return (
            f"{text}: check the disk of the data directory, then start the agent again; "
            "no acknowledged write is lost"
        )
    if isinstance(cause, RegistryError):
        return f"{text}: start the agent again, and report this if it happens again"
    return f"{type(cause).__name__}: {text}: this is a bug; the traceback is in the log"
