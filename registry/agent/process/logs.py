"""Log lines in Consul's format, log files, and live views of the log.

    2026-01-02T03:04:05.678Z [INFO]  agent: Synced service: service=web

Our loggers are named after packages (`registry.http`); log lines show Consul's module names
(`agent.http`). `registry.values.telemetry.log_fields` has the rule for `key=value` fields.
`configure` sets up logging for the process, `LogTap` serves `/v1/agent/monitor`.
"""

import asyncio
import contextlib
import json
import logging
import os
import re
import sys
from collections import deque
from collections.abc import AsyncIterator, Iterator
from datetime import datetime
from logging.handlers import SysLogHandler
from pathlib import Path
from typing import TextIO, override

from registry.agent.process import crash_report
from registry.agent.process.log_files import LogFile, is_device
from registry.agent.process.own_loggers import (
    ROOT,
    keep_open,
    release,
    root_logger,
    take_early_records,
)
from registry.config.log_levels import level_of
from registry.config.values import AgentConfig
from registry.errors import ConfigError
from registry.escapes import escape_bytes
from registry.redaction import redact_urls
from registry.runtime import plugin_logs, start_state
from registry.runtime.journal import with_priority
from registry.values.sizes.limits import MESSAGE, escaped_json, printable, shortened
from registry.values.telemetry.log_fields import log_line

#: The longest wait for a syslog whose queue is full. It blocks the event loop.
_SYSLOG_WAIT_S = 0.1

_LEVEL_NAMES = {"WARNING": "WARN", "CRITICAL": "ERROR"}

#: Consul's module names by logger; the longest prefix wins.
MODULES = {
    "registry.agent": "agent",
    "registry.http": "agent.http",
    "registry.raft": "agent.server.raft",
    "registry.state": "agent.fsm",
    "registry.server": "agent.server",
    "registry.server.leader": "agent.leader",
    "registry.storage": "agent.server.storage",
    "registry.membership": "agent.server.serf",
    "registry.plugins": "agent.plugins",
    "registry": "agent",
}

#: Socket of the local syslog.
SYSLOG = "/dev/log"

#: A live view that is slower than the log buffers this many lines; then the oldest are dropped and
#: counted.
TAP_LINES_MAX = 512


def module_of(logger: str) -> str:
    """Return the module name for lines of this logger."""
    known = logger
    while known not in MODULES:
        known, dot, _ = known.rpartition(".")
        if not dot:
            return logger
    return MODULES[known] + logger[len(known) :]


def _format_time(record: logging.LogRecord, precision: str) -> str:
    text = datetime.fromtimestamp(record.created).astimezone().isoformat(timespec=precision)
    return text[:-6] + "Z" if text.endswith("+00:00") else text


class TextFormatter(logging.Formatter):
    """One line per record; a traceback follows on its own lines."""

    @override
    def format(self, record: logging.LogRecord) -> str:
        level = _LEVEL_NAMES.get(record.levelname, record.levelname)
        stamp = _format_time(record, "milliseconds")
        module = module_of(record.name)
        message = printable(_redacted(log_line(record).text), MESSAGE)
        line = f"    {stamp} {f'[{level}]':<7} {module}: {message}"
        # The bar keeps a line break in an exception's text from forging a line of the log.
        traceback = _traceback(self, record).split("\n") if record.exc_info else []
        return "\n    | ".join([line, *traceback])


def _redacted(text: str) -> str:
    return escape_bytes(redact_urls(text))


def _traceback(formatter: logging.Formatter, record: logging.LogRecord) -> str:
    """Return the record's traceback, redacted and shortened because it may quote a request."""
    assert record.exc_info, "the caller has checked it"
    lines = _redacted(formatter.formatException(record.exc_info)).split("\n")
    return shortened("\n".join(map(printable, lines)), MESSAGE)


class JsonFormatter(logging.Formatter):
    """One JSON object per line: four fixed keys, then the fields of the record."""

    @override
    def format(self, record: logging.LogRecord) -> str:
        _, message, fields = log_line(record)
        line = {
            "@level": _LEVEL_NAMES.get(record.levelname, record.levelname).lower(),
            "@message": shortened(_redacted(message), MESSAGE),
            "@module": module_of(record.name),
            "@timestamp": _format_time(record, "microseconds"),
            **{key: shortened(_redacted(value), MESSAGE) for key, value in fields.items()},
        }
        if record.exc_info:
            line["stacktrace"] = _traceback(self, record)
        return "    " + escaped_json(json.dumps(line, ensure_ascii=False))


def formatter(*, as_json: bool) -> logging.Formatter:
    return JsonFormatter() if as_json else TextFormatter()


def write_line(stream: TextIO, text: str) -> None:
    """Print a line now, or drop it: a closed pipe or terminal or a full disk must not stop us."""
    with contextlib.suppress(OSError):
        print(text, file=stream, flush=True)


class OutputHandler(logging.StreamHandler[TextIO]):
    """Writes to standard output. Drops the lines that cannot be written, like `write_line`."""

    @override
    def format(self, record: logging.LogRecord) -> str:
        return with_priority(super().format(record), record.levelno, self.stream)

    @override
    def handleError(self, record: logging.LogRecord) -> None:
        if not isinstance(sys.exception(), OSError):
            super().handleError(record)


class RotatingFile(logging.Handler):
    """Logs to a `LogFile`. After a write failure, it notes in the file how much was lost."""

    def __init__(
        self,
        path: Path,
        *,
        max_bytes: int,
        max_age_s: float,
        max_files: int,
        reports_crashes: bool = False,
    ) -> None:
        on_open = crash_report.send_to if reports_crashes else None
        self._file = LogFile(path, max_bytes, max_age_s, max_files, self._warn, on_open=on_open)
        self._lost = 0
        super().__init__()

    @override
    def emit(self, record: logging.LogRecord) -> None:
        try:
            text = self.format(record) + "\n"
            if self._lost:
                text = f"{self._line('log lines are lost: count=%d', self._lost)}\n{text}"
            self._file.append(text.encode("utf-8", "backslashreplace"))
            self._lost = 0
        except OSError as error:
            if not self._lost:
                path = self._file.path
                self._warn('cannot write the log file: path=%s error="%s"', path, error.strerror)
            self._lost += 1
        except Exception:
            self.handleError(record)

    def _line(self, text: str, *args: object) -> str:
        return self.format(logging.LogRecord(ROOT, logging.ERROR, "", 0, text, args, None))

    def _warn(self, text: str, *args: object) -> None:
        write_line(
            start_state.stderr(),
            with_priority(self._line(text, *args), logging.ERROR, start_state.stderr()),
        )

    @override
    def close(self) -> None:
        self._file.close()
        super().close()


class Syslog(SysLogHandler):
    """Logs to the local syslog. While that is down or hangs, it drops lines, and warns once.

    The base class connects again for each line that it cannot send.
    """

    ident = "consul: "
    _failures = 0

    def _connect_unixsocket(self, address: str) -> None:
        super()._connect_unixsocket(address)  # type: ignore[misc]
        # A burst of lines may fill the queue of a healthy syslog, so wait a little for that one.
        self.socket.settimeout(0 if self._failures else _SYSLOG_WAIT_S)  # type: ignore[attr-defined]

    @override
    def emit(self, record: logging.LogRecord) -> None:
        before = self._failures
        super().emit(record)
        if self._failures == before:
            self._failures = 0

    @override
    def handleError(self, record: logging.LogRecord) -> None:
        error = sys.exception()
        if not isinstance(error, OSError):
            super().handleError(record)
            return
        self._failures += 1  # first, because the warning passes through this handler too
        if self._failures == 1:
            root_logger().warning(
                'cannot write to syslog; it gets no lines until it listens: path=%s error="%s"',
                self.address,
                error.strerror or error,
            )


def log_path(log_file: str) -> Path:
    """Return the path of the log file for the setting `log_file`.

    `logs/` becomes `logs/consul.log`, and `agent` becomes `agent.log`. A name with a suffix or a
    device such as /dev/stderr is unchanged.
    """
    path = Path(log_file)
    if log_file.endswith("/") or os.path.isdir(path):
        return path / "consul.log"
    return path if path.suffix or is_device(path) else path.with_name(path.name + ".log")


class LogTap:
    """Live views of the log. Costs nothing while there are none.

    If `configure` was not called, the agent runs inside a program with its own logging. A live view
    then lowers the level while it is open, and the old level is restored afterwards.
    """

    def __init__(self) -> None:
        #: The agent's log level. None if the agent is embedded in a program that configures
        #: logging.
        self.level: int | None = None
        self._level_before = logging.NOTSET
        self._views: list[LiveLog] = []

    def update_level(self) -> None:
        """Set the logger to the lowest level that the agent or any live view needs."""
        idle = self._level_before if self.level is None else self.level
        levels = [view.level for view in self._views]
        lowest = min(idle or logging.getLogger().level, *levels) if levels else idle
        root_logger().setLevel(lowest)

    @contextlib.contextmanager
    def watch(self, level: int, *, as_json: bool = False) -> Iterator[LiveLog]:
        """Open a live view of lines from now on, of this level and above."""
        view = LiveLog(level)
        root = root_logger()
        view.setFormatter(formatter(as_json=as_json))
        if not self._views:
            self._level_before = root.level
        self._views.append(view)
        root.addHandler(view)
        self.update_level()
        try:
            yield view
        finally:
            self._views.remove(view)
            # Build a new list, because another thread may be iterating over the old list.
            root.handlers = [each for each in root.handlers if each is not view]
            self.update_level()


class LiveLog(logging.Handler):
    """One live view of the log."""

    def __init__(self, level: int) -> None:
        super().__init__(level)
        self.dropped = 0
        #: Whether to show only each line's fixed text, without its arguments and traceback.
        self.hides_arguments = False
        self._loop = asyncio.get_running_loop()
        self._lines: deque[str] = deque()
        self._arrived = asyncio.Event()

    @override
    def emit(self, record: logging.LogRecord) -> None:
        """Add a record. Called in the thread that logs."""
        if len(self._lines) >= TAP_LINES_MAX:
            self._lines.popleft()
            self.dropped += 1
        try:
            self._lines.append(self.format(_bare(record) if self.hides_arguments else record))
        except Exception:  # a plugin's arguments do not fit its message
            self.handleError(record)
        with contextlib.suppress(RuntimeError):  # the event loop is closed, so no reader is left
            self._loop.call_soon_threadsafe(self._arrived.set)

    async def lines(self) -> AsyncIterator[str]:
        """Yield lines as they arrive, each with its newline, without end."""
        while True:
            await self._arrived.wait()
            self._arrived.clear()
            while self._lines:
                yield self._lines.popleft() + "\n"
            if self.dropped:
                lost, self.dropped = self.dropped, 0
                yield f"Monitor dropped {lost} logs during monitor request\n"


def _bare(record: logging.LogRecord) -> logging.LogRecord:
    text, count = re.subn(r"%[-\d.]*[a-z]", "\0", str(record.msg))
    text = text.replace("%", "%%").replace("\0", "%s") if count else text
    if record.name.startswith(f"{plugin_logs.PARENT}.") and not record.args:
        # A plugin may have put its values into the text, as with an f-string.
        text, count = "%s", 1
    hidden = ("<hidden>",) * count
    return logging.makeLogRecord({**vars(record), "msg": text, "args": hidden, "exc_info": None})


def configure(config: AgentConfig, tap: LogTap, *, reports_crashes: bool = False) -> None:
    """Set up logging according to the configuration, and replace earlier handlers.

    With `reports_crashes`, a log file also receives the crash report of this process.
    Raises `ConfigError` if a level, file or facility cannot be used.
    """
    try:
        level = level_of(config.log_level)
    except ValueError as error:
        raise ConfigError(str(error), field="log_level") from error
    handlers: list[logging.Handler] = [OutputHandler(start_state.stdout())]
    if config.log_file:
        handlers.append(_file_handler(config, reports_crashes))
    if config.enable_syslog:
        handlers.append(_syslog_handler(config))
    root = root_logger()
    early = take_early_records()
    for old in list(root.handlers):
        if not isinstance(old, LiveLog):
            root.removeHandler(old)
            old.close()
    for handler in handlers:
        handler.setFormatter(formatter(as_json=config.log_json))
        keep_open(handler)
        root.addHandler(handler)
    root.propagate = False
    tap.level = level
    set_level(level, tap)
    release(early)


def set_level(level: int, tap: LogTap) -> None:
    """Change the level of the handlers from `configure`; used by a reload.

    Does nothing if `configure` was not called.
    """
    if tap.level is None:
        return
    for handler in root_logger().handlers:
        if not isinstance(handler, LiveLog):
            handler.setLevel(level)
    tap.level = level
    tap.update_level()


def _file_handler(config: AgentConfig, reports_crashes: bool) -> logging.Handler:
    path = log_path(config.log_file)
    try:
        return RotatingFile(
            path,
            max_bytes=config.log_rotate_bytes,
            max_age_s=config.log_rotate_duration_ns / 1e9,
            max_files=config.log_rotate_max_files,
            reports_crashes=reports_crashes,
        )
    except OSError as error:
        raise ConfigError(f"cannot write {path}: {error.strerror}", field="log_file") from error


def _syslog_handler(config: AgentConfig) -> logging.Handler:
    facility = Syslog.facility_names.get(config.syslog_facility.lower())
    if facility is None:
        raise ConfigError(f'"{config.syslog_facility}" is unknown', field="syslog_facility")
    return Syslog(SYSLOG, facility)
