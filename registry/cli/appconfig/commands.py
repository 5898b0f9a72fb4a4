"""The commands `registry appconfig render` and `registry appconfig exec`."""

from __future__ import annotations

import os
import random
import re
import shlex
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from registry.cli.appconfig.reporting import Reporter, release_of, send_report
from registry.cli.appconfig.supervisor import NOT_EXECUTABLE, NOT_FOUND, Changed, Events, Supervisor
from registry.cli.command import (
    Invocation,
    UsageError,
    command,
    duration_flag,
    fails_as,
    file_fails_as,
)
from registry.client import ApiError, Response, key_path
from registry.errors import RegistryError
from registry.runtime.backoff import retry_pause_s
from registry.values.goflags import Flag, switch

#: How long one request waits for a change, and how much longer until it times out.
WAIT_S = 300
RESPONSE_S = 60

_FAILED = "Error reading the configuration"

#: The API's escapes of `<`, `>` and `&`. An escaped backslash matches too, so that it begins none.
_HTML_ESCAPE = re.compile(rb"\\\\|\\u00(3c|3e|26)")

_SELECTION = (
    Flag("app", "The application. Required.", default="", metavar="name"),
    Flag("profile", "A profile; may be repeated.", repeat=True, metavar="name"),
    Flag(
        "instance",
        "The id of the service instance, for its layer and canaries.",
        default="",
        metavar="id",
    ),
)


def _signal(text: str) -> signal.Signals:
    found = getattr(signal, f"SIG{text.upper().removeprefix('SIG')}", None)
    if not isinstance(found, signal.Signals):
        raise ValueError("expected a signal such as TERM or INT")
    return found


class Source:
    """Repeatedly requests an application's configuration."""

    def __init__(self, call: Invocation, parameters: Mapping[str, Any]) -> None:
        if not call["app"]:
            raise UsageError("Missing -app flag")
        self._client = call.client
        self._path = key_path("/v1/appconfig", call["app"])
        self._parameters = {
            "profile": call["profile"],
            "instance": call["instance"] or None,
            **parameters,
        }
        self._index, self._etag = 0, ""
        #: That of the last valid configuration; 0 = none.
        self.release = 0

    def get(self, *, wait_s: int = 0, known: bool = False) -> Response:
        """Return the response: 200, or 304 if `known` is set and the last configuration is still
        valid.

        With `wait_s` it arrives at the next change. Raises `RegistryError`.
        """
        waiting = {"index": self._index, "wait": f"{wait_s}s"} if wait_s and self._index else {}
        response = self._client.get(
            self._path,
            {**self._parameters, **waiting},
            headers={"If-None-Match": self._etag} if known and self._etag else None,
            accept=(200, 304, 404, 422),
            timeout=wait_s * 17 / 16 + RESPONSE_S,
        )
        # A lower index means that the state was replaced: start without an index.
        self._index = response.index if response.index >= self._index else 0
        if response.status in (404, 422):
            raise Unusable(response.text)
        self.release = release_of(response)
        if response.status == 200:
            self._etag = response.headers.get("etag", "")
        return response

    def forget(self) -> None:
        """Make the next response a full one, without a wait."""
        self._index, self._etag = 0, ""


class Unusable(RegistryError):
    """The agent reports why there is no valid configuration."""


@command(
    "appconfig render [options]",
    *_SELECTION,
    Flag("format", "json, yaml, env or properties. Default: json", default="json"),
    switch("flat", "Write full names instead of a tree."),
    switch("typed", "Write the text of single keys as numbers and booleans where possible."),
    switch("origins", "Show the key that has set each value."),
    switch("masked", "Hide the values that contain secrets. It needs no right to read them."),
    Flag("out", "Replace this file instead of printing.", default="", metavar="path"),
    switch("report", "Report that the instance runs this release now. Needs -instance."),
)
def render(call: Invocation) -> None:
    """Prints the merged configuration of an application, or writes it to a file.

    $ registry appconfig render -app=web -profile=prod -format=yaml
    """
    call.validate_argument_count(0)
    style = ("format", "flat", "typed", "origins", "masked")
    source = Source(call, {name: call[name] for name in style})
    if call["report"] and not call["instance"]:
        raise UsageError("-report needs -instance")
    with fails_as(_FAILED):
        body = source.get().body
    if call["format"] == "json":
        body = _HTML_ESCAPE.sub(_unescaped, body)
    if body and not body.endswith(b"\n"):
        body += b"\n"
    if path := call["out"]:
        with file_fails_as("Error writing the configuration", path):
            _replace_file(Path(path), body)
    else:
        sys.stdout.flush()
        sys.stdout.buffer.write(body)
        sys.stdout.buffer.flush()
    if call["report"]:
        with fails_as("Error reporting the release"):
            send_report(call.client, call["app"], call["instance"], source.release)


def _unescaped(escape: re.Match[bytes]) -> bytes:
    return bytes([int(escape[1], 16)]) if escape[1] else escape[0]


def _replace_file(path: Path, body: bytes) -> None:
    """Write a file atomically, readable only by this user: configurations contain passwords."""
    handle, name = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
    try:
        with os.fdopen(handle, "wb") as file:
            file.write(body)
        os.replace(name, path)
    except BaseException:
        with suppress(OSError):
            os.unlink(name)
        raise


@command(
    "appconfig exec [options] [--] program...",
    *_SELECTION,
    duration_flag("grace", "Time for the program to exit before it is killed; default 10s.", 10),
    duration_flag("settle", "Restart when a change has been stable this long; default 1s.", 1),
    Flag(
        "stop-signal", "The signal that stops the program; default TERM.", _signal, signal.SIGTERM
    ),
    switch("once", "Do not restart the program after changes."),
    switch("pristine", "Do not pass on other environment variables."),
    takes_program=True,
)
def run(call: Invocation) -> int:
    """Runs a program with the configuration of an application as its environment: db.pool.size
    becomes DB_POOL_SIZE. The program is restarted after each change. The exit status is the
    program's. With -instance, it reports the release that the program runs.

    $ registry appconfig exec -app=web -profile=prod -- ./server --port 8080
    """
    if not (words := call.arguments):
        raise UsageError("Missing program")
    source = Source(call, {"format": "env"})
    with fails_as(_FAILED):
        variables = variables_of(source.get())
    events: Events = Events()
    base = {} if call["pristine"] else dict(os.environ)
    # Find a program without a path in our own PATH, not in one from the configuration.
    found = shutil.which(words[0])
    reporter = Reporter(partial(send_report, call.client, call["app"], call["instance"]), _say)
    supervisor = Supervisor(
        [found or words[0], *words[1:]],
        events,
        base=base,
        grace_s=call["grace"] / 1e9,
        stop_signal=call["stop-signal"],
        say=_say,
        release=source.release,
        on_running=reporter.runs,
    )
    ended = threading.Event()
    if not call["once"]:
        following = threading.Thread(
            target=follow,
            args=(source, variables, events, call["settle"] / 1e9, ended, reporter.rejects),
            name="follow",
            daemon=True,
        )
        following.start()
        if call["instance"]:
            threading.Thread(target=reporter.run, name="report", daemon=True).start()
    try:
        return supervisor.run(variables)
    except OSError as error:
        _say(f"{words[0]}: {error.strerror or error}")
        return NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_EXECUTABLE
    finally:
        ended.set()
        reporter.close()


def follow(
    source: Source,
    variables: Mapping[str, str],
    events: Events,
    settle_s: float,
    ended: threading.Event,
    on_unusable: Callable[[str], None],
) -> None:
    """Pass on each change of `variables` once it is stable, until `ended` is set.

    Retry failed requests forever: meanwhile the program keeps its last configuration.
    """
    failures, reported = 0, ""
    release: int | None = source.release  # None while the configuration is unusable
    while not ended.is_set():
        try:
            response = source.get(wait_s=WAIT_S, known=True)
            if response.status == 200:
                variables = variables_of(_settled(source, response, settle_s))
            if response.status == 200 or source.release != release:
                release = source.release
                events.put(Changed(variables, release))
        except RegistryError as error:
            if str(error) != reported:
                reported = str(error)
                _say(f"the program keeps its current configuration: {reported}")
            if isinstance(error, Unusable):
                release = None
                on_unusable(str(error))
            else:
                failures += 1
                is_outage = not isinstance(error, ApiError) or error.is_transient
                ended.wait(retry_pause_s(failures, random.Random(), is_outage=is_outage))
            continue
        failures, reported = 0, ""


def _settled(source: Source, response: Response, settle_s: float) -> Response:
    """Wait until the configuration has not changed for `settle_s`, and return it."""
    while True:
        time.sleep(settle_s)
        try:
            later = source.get(known=True)
        except RegistryError:
            source.forget()  # the program does not have this configuration yet
            raise
        if later.status == 304:
            return response
        response = later


def variables_of(response: Response) -> dict[str, str]:
    """Return the variables in a response of the format `env`, which is written for a shell."""
    pairs = (word.partition("=") for word in shlex.split(response.body.decode()))
    return {name: value for name, _, value in pairs}


def _say(text: str) -> None:
    print(f"registry appconfig: {text.strip()}", file=sys.stderr, flush=True)
