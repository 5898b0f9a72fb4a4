"""The commands `registry backup status`, `now` and `verify`."""

import argparse
import sys
from collections.abc import Iterator
from datetime import UTC, datetime

import msgspec

from registry.client import ApiError, Client, Response
from registry.hooks import CliCommand

from .status import Report, Verification

PATH = "/v1/backup"
VERIFY_PATH = f"{PATH}/verify"


def _configure_status(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-format", "--format", choices=("pretty", "json"), default="pretty")


def _send(method: str, path: str = PATH) -> Response | None:
    """Return the response, or print the error and return None."""
    client = Client()
    try:
        return client.request(method, path)
    except ApiError as error:
        text = error.text.strip() or error
        if error.status == 404:
            text = "the plugin is not installed and configured on this agent, or on the leader"
        print(f"Error: {text}", file=sys.stderr)
        return None


def _status(arguments: argparse.Namespace) -> int:
    if (response := _send("GET")) is None:
        return 1
    report = msgspec.json.decode(response.body, type=Report)
    if arguments.format == "json":
        print(msgspec.json.format(response.body, indent=4).decode())
    else:
        for label, text in rows(report):
            print(f"{label:<14}{text}")
    return 0 if report.last and not (report.failure or report.problems) else 1


def rows(report: Report) -> Iterator[tuple[str, str]]:
    """Yield the report as labels with texts, for the command and for the panel of the web UI."""
    if last := report.last:
        yield "Last backup", f"{_time(last.time_ms)}, index {last.index}, {last.size_bytes} bytes"
        yield "File", f"{last.node}:{last.file}"
    else:
        yield "Last backup", "none"
    if failure := report.failure:
        yield "Failed", f"{_time(failure.time_ms)} on {failure.node}: {failure.error}"
    for problem in report.problems:
        yield "Problem", problem
    yield "Next backup", _time(report.next_time_ms)


def _now(arguments: argparse.Namespace) -> int:
    if _send("POST") is None:
        return 1
    print("The leader is starting a backup; see `registry backup status`")
    return 0


def _verify(arguments: argparse.Namespace) -> int:
    if (response := _send("POST", VERIFY_PATH)) is None:
        return 1
    found = msgspec.json.decode(response.body, type=Verification)
    if found.error:
        print(f"Error: cannot restore {found.node}:{found.file}: {found.error}", file=sys.stderr)
        return 1
    print(f"Restored {found.node}:{found.file} in a temporary directory")
    return 0


def _time(time_ms: int) -> str:
    return f"{datetime.fromtimestamp(time_ms / 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"


COMMANDS = [
    CliCommand(
        name="backup status",
        help="Show the last scheduled snapshot, and when the next one is due",
        configure=_configure_status,
        run=_status,
    ),
    CliCommand(
        name="backup now",
        help="Make the leader save a snapshot into its backup directory",
        configure=lambda parser: None,
        run=_now,
    ),
    CliCommand(
        name="backup verify",
        help="Test that the last backup can be restored and its secrets decrypted",
        configure=lambda parser: None,
        run=_verify,
    ),
]
