"""`debug`: collects information for troubleshooting into one archive.

    NAME/index.json        the options, and the time
    NAME/host.json         the machine          NAME/agent.json   the agent itself
    NAME/members.json      LAN and WAN members  NAME/consul.log   its log, at level DEBUG
    NAME/cluster.json      the WAN members
    NAME/<unix time>/metrics.json               once for each interval

If the agent does not provide a part, the rest is saved and the command fails. Stored values are
never collected.
"""

import json
import re
import shutil
import tarfile
import threading
import time
from pathlib import Path
from typing import Any

from registry.cli.command import CommandError, Invocation, command, duration_flag, file_error
from registry.cli.output import say_outline, warn
from registry.errors import RegistryError
from registry.runtime.private_files import open_private
from registry.values.text.goflags import Flag, switch

#: Value of -capture -> the endpoints to read once. Logs and metrics are collected separately.
TARGETS: dict[str, tuple[str, ...]] = {
    "agent": ("/v1/agent/self",),
    "cluster": ("/v1/agent/members?wan",),
    "host": ("/v1/agent/host",),
    "logs": (),
    "members": ("/v1/agent/members", "/v1/agent/members?wan"),
    "metrics": (),
}
#: Values of -capture that are accepted but ignored: this agent has no Go profiler.
WITHOUT_EFFECT = ("pprof",)

#: The rest of a log line about a watch's handler. It may have watched values or a webhook's key,
#: and an archive is meant to be passed on.
_HANDLER_DETAILS = re.compile(rb"(watch handler (?:output|failed):.*?) (?:handler|path|cause)=.*")

#: The minimums of -duration and -interval. Less would give a useless archive and load the agent.
DURATION_SECONDS_MIN, INTERVAL_SECONDS_MIN = 10, 5


@command(
    "debug [options]",
    switch("archive", "Pack the files as .tar.gz; default true.", default=True),
    Flag(
        "capture",
        f"What to collect: {', '.join(TARGETS)}; repeatable; default all.",
        repeat=True,
    ),
    duration_flag("duration", "How long to collect; default 2m.", default_s=120),
    duration_flag("interval", "Time between two samples of metrics; default 30s.", default_s=30),
    Flag("output", "Path of the result, without .tar.gz.", default="", metavar="path"),
    duration_flag(
        "since", "Collect the current state without waiting. The agent keeps no history."
    ),
    http="client",
    is_consuls=True,
)
def debug(call: Invocation) -> None:
    """Collects facts, metrics and the log of an agent for a while, and packs them into an
    archive for troubleshooting.

    $ registry debug -duration=30s -interval=10s
    """
    from registry.values.text.durations import format_duration

    if call.arguments:
        raise CommandError("==> debug: Too many arguments provided, expected 0")
    length_s = call["duration"] / 1e9
    interval_s = call["interval"] / 1e9
    if length_s < DURATION_SECONDS_MIN:
        raise _invalid(f"duration must be longer than {DURATION_SECONDS_MIN}s")
    if interval_s < INTERVAL_SECONDS_MIN:
        # The message names the wrong limit on purpose: existing scripts expect this text.
        raise _invalid(f"interval must be longer than {DURATION_SECONDS_MIN}s")
    length = format_duration(call["duration"])
    interval = format_duration(call["interval"])
    if length_s < interval_s:
        raise _invalid(f"duration ({length}) must be longer than interval ({interval})")
    root = Path(call["output"] or f"consul-debug-{int(time.time())}")
    try:
        facts = call.client.get("/v1/agent/self").json()
    except RegistryError as error:
        reason = f"error querying target agent: {error}. verify connectivity and agent address"
        raise _invalid(reason) from error
    wanted = _targets(call["capture"])
    if call["since"]:
        warn("The agent keeps no earlier log or metrics: -since collects only the current state.")
        wanted = [each for each in wanted if each != "logs"]
        length_s = 0
        length = "0s"
    if root.exists():
        raise _invalid(f"output directory already exists: {root}")
    say_outline("Starting debugger and capturing static information...")
    print(f"     Agent Version: '{facts['Config']['Version']}'")
    print(f"          Interval: '{interval}'")
    print(f"          Duration: '{length}'")
    print(f"            Output: '{_archive_of(root) if call['archive'] else root}'")
    print(f"           Capture: '{', '.join(wanted)}'")
    try:
        root.mkdir(parents=True, mode=0o700)
        _write(root / "index.json", _index(call, facts, wanted))
        failed = _Capture(call, root).run(wanted, length_s, interval_s)
        saved = _archive(root) if call["archive"] else root
    except OSError as error:
        reason = file_error(str(error.filename or root), error)
        raise CommandError(f"Error writing debug files: {reason}") from error
    print(f"    Saved debug archive: {saved}")
    if failed:
        raise CommandError(f"Error! The archive is incomplete: {', '.join(sorted(failed))}")


def _invalid(reason: str) -> CommandError:
    return CommandError(f"==> Capture validation failed: {reason}")


def _targets(named: list[str]) -> list[str]:
    for target in named:
        if target in WITHOUT_EFFECT:
            warn(f"The agent has no {target} to capture; it is left out.")
        elif target not in TARGETS:
            raise _invalid(f"target not found: {target}")
    return [target for target in TARGETS if target in named or not named]


def _index(call: Invocation, facts: dict[str, Any], wanted: list[str]) -> dict[str, Any]:
    return {
        "Version": 1,
        "AgentVersion": facts["Config"]["Version"],
        "Interval": call["interval"],
        "Duration": call["duration"],
        "Targets": wanted,
        "Timestamp": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
    }


def _write(path: Path, value: Any) -> None:
    path.write_text(json.dumps(value, indent=2) + "\n", encoding="utf-8")


class _Capture:
    def __init__(self, call: Invocation, root: Path) -> None:
        self._client = call.client
        self._root = root
        self._over = threading.Event()
        self._failed: set[str] = set()

    def run(self, wanted: list[str], length_s: float, interval_s: float) -> set[str]:
        """Collect the `wanted` data for `length_s`. Return the names of the files that failed."""
        if "logs" in wanted:
            log = self._root / "consul.log"
            log.touch()
            threading.Thread(target=self._follow_log, args=(log,), daemon=True).start()
        for target in wanted:
            if paths := TARGETS[target]:
                self._ask(self._root / f"{target}.json", *paths)
        try:
            if "metrics" in wanted:
                self._sample_metrics(length_s, interval_s)
            elif "logs" in wanted:
                time.sleep(length_s)
        except KeyboardInterrupt:
            print("Interrupted; saving the data collected so far.")
        self._over.set()
        return self._failed

    def _sample_metrics(self, length_s: float, interval_s: float) -> None:
        end = time.monotonic() + length_s
        while True:
            place = self._root / str(int(time.time()))
            place.mkdir(exist_ok=True)
            self._ask(place / "metrics.json", "/v1/agent/metrics")
            left = end - time.monotonic()
            if left <= 0:
                return
            time.sleep(min(left, interval_s))

    def _ask(self, file: Path, path: str, *more: str) -> None:
        """Save a response to `file`. With several paths, their lists are concatenated."""
        try:
            data = self._client.get(path, timeout=30).json()
            for each in more:
                data += self._client.get(each, timeout=30).json() or []
            _write(file, data)
        except RegistryError as error:
            self._fail(file, error)

    def _follow_log(self, file: Path) -> None:
        try:
            with file.open("ab") as out:
                rest = b""
                for piece in self._client.stream("/v1/agent/monitor", {"loglevel": "debug"}):
                    if self._over.is_set():
                        return
                    lines, end, rest = (rest + piece).rpartition(b"\n")
                    out.write(_HANDLER_DETAILS.sub(rb"\1 (details left out)", lines + end))
                    out.flush()
        except (RegistryError, OSError) as error:
            self._fail(file, error)

    def _fail(self, file: Path, error: Exception) -> None:
        if not self._over.is_set():
            self._failed.add(file.name)
            warn(f"Error capturing {file.name}: {error}")


def _archive_of(root: Path) -> Path:
    return root.with_name(f"{root.name}.tar.gz")


def _archive(root: Path) -> Path:
    """Pack the directory into an archive and remove it."""
    path = _archive_of(root)
    with (
        open(path, "wb", opener=open_private) as file,
        tarfile.open(fileobj=file, mode="w:gz") as archive,
    ):
        archive.add(root, arcname=root.name)
    shutil.rmtree(root)
    return path
