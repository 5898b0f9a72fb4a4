"""The commands `registry history`, `registry history diff` and `registry history rollback`."""

from __future__ import annotations

import argparse
import base64
import difflib
import json
import os
import sys
from collections.abc import Callable, Iterator
from typing import Any

from registry.client import ApiError, Client, Response, Settings, key_path
from registry.hooks import CliCommand

RED, GREEN, FAINT = "31", "32", "2"

#: Length of a value in the list of versions.
SHOWN_CHARACTERS = 40


def painted(text: str, colour: str) -> str:
    """Return the text in colour if the output is a terminal and NO_COLOR is not set."""
    if sys.stdout.isatty() and "NO_COLOR" not in os.environ:
        return f"\033[{colour}m{text}\033[0m"
    return text


def _client(arguments: argparse.Namespace) -> Client:
    return Client(Settings(address=arguments.http_addr, token=arguments.token))


def _common(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("key", metavar="KEY", help="the key, or the prefix of -recurse")
    _flag(parser, "http-addr", default="", help="address of a server's agent")
    _flag(parser, "token", default="", help="token of the request")


def _flag(parser: argparse.ArgumentParser, name: str, **more: Any) -> None:
    """Add a flag that works with one dash or two, like those of the other commands."""
    parser.add_argument(f"-{name}", f"--{name}", dest=name.replace("-", "_"), **more)


def _with_exit_status(
    run: Callable[[argparse.Namespace], None],
) -> Callable[[argparse.Namespace], int]:
    """Make a command print errors of the API and return its exit status."""

    def call(arguments: argparse.Namespace) -> int:
        try:
            run(arguments)
        except ApiError as error:
            print(f"Error: {error.text.strip() or error}", file=sys.stderr)
            return 1
        return 0

    return call


# registry history KEY


def _configure_show(parser: argparse.ArgumentParser) -> None:
    _common(parser)
    _flag(parser, "from", type=int, help="lowest index to show")
    _flag(parser, "to", type=int, help="highest index to show")
    _flag(parser, "limit", type=int, default=50, help="how many versions; default: 50")
    _flag(parser, "at", type=int, help="print the value as of this index, and nothing else")
    _flag(parser, "format", choices=("pretty", "json"), default="pretty", help="of the list")


@_with_exit_status
def _show(arguments: argparse.Namespace) -> None:
    client, path = _client(arguments), key_path("/v1/history", arguments.key)
    if arguments.at is not None:
        raw = client.get(path, {"at": arguments.at, "raw": True}).body
        sys.stdout.buffer.write(raw + b"\n" * sys.stdout.isatty())
        return
    parameters = {"from": getattr(arguments, "from"), "to": arguments.to}
    page = client.get(path, {**parameters, "limit": arguments.limit}).json()
    if arguments.format == "json":
        print(json.dumps(page, indent=4))
        return
    for version in page["Versions"]:
        print(_line(version))
    if not page["Versions"]:
        print("No versions", file=sys.stderr)
    if page["Next"] is not None:
        print(f"Older versions: -to={page['Next']}", file=sys.stderr)


def _line(version: dict[str, Any]) -> str:
    time = version["Time"] or "at an unknown time"
    who = version.get("Identity") or version["Client"] or "-"
    if accessor := version.get("AccessorID"):
        who += f" token {accessor[:8]}"
    head = f"{version['Index']:>8}  {time:24}  {who:15}"
    if version["Deleted"]:
        value = painted("deleted", RED)
    elif version.get("Secret"):
        value = painted("secret", FAINT)
    else:
        value = _short(base64.b64decode(version["Value"]))
    reason = "  " + painted(version["Reason"], FAINT) if version["Reason"] else ""
    return f"{head}  {value}{reason}"


def _short(value: bytes) -> str:
    text = "".join(each if each.isprintable() else "·" for each in value.decode("utf-8", "replace"))
    short = text if len(text) <= SHOWN_CHARACTERS else text[: SHOWN_CHARACTERS - 1] + "…"
    return repr(short)


# registry history diff KEY FROM [TO]


def _configure_diff(parser: argparse.ArgumentParser) -> None:
    _common(parser)
    parser.add_argument("from", metavar="FROM", type=int, help="the index to compare")
    parser.add_argument("to", metavar="TO", type=int, nargs="?", help="default: the latest")
    _flag(parser, "recurse", action="store_true", help="all keys with this prefix")


@_with_exit_status
def _diff(arguments: argparse.Namespace) -> None:
    client, path = _client(arguments), key_path("/v1/history-diff", arguments.key)
    parameters = {
        "from": getattr(arguments, "from"),
        "to": arguments.to,
        "recurse": arguments.recurse,
    }
    for page in _pages(client, path, parameters):
        for difference in page["Differences"]:
            for line in difference_lines(difference, page["From"], page["To"]):
                print(line)


def _pages(client: Client, path: str, parameters: dict[str, Any]) -> Iterator[dict[str, Any]]:
    while True:
        page = client.get(path, parameters).json()
        yield page
        if page["Next"] is None:
            return
        parameters = {**parameters, "to": page["To"], "start": page["Next"]}


def difference_lines(difference: dict[str, Any], from_index: int, to_index: int) -> Iterator[str]:
    """Yield the unified diff of a key at two indexes.

    For binary values, only report that they differ.
    """
    before, after = _side(difference["Before"]), _side(difference["After"])
    key = difference["Key"]
    old_name = "/dev/null" if before is None else f"{key} @{from_index}"
    new_name = "/dev/null" if after is None else f"{key} @{to_index}"
    if any("Secret" in (difference[side] or {}) for side in ("Before", "After")):
        yield f"Secret values {old_name} and {new_name} are different versions"
        return
    try:
        old, new = ((side or b"").decode().splitlines() for side in (before, after))
    except UnicodeDecodeError:
        yield f"Binary values {old_name} and {new_name} differ"
        return
    lines = list(difflib.unified_diff(old, new, old_name, new_name, lineterm=""))
    if not lines:
        # All lines are equal: one side is empty or missing, or only flags or line ends differ.
        yield from (f"--- {old_name}", f"+++ {new_name}")
    for line in lines:
        colour = {"-": RED, "+": GREEN, "@": FAINT}.get(line[:1])
        yield painted(line, colour) if colour else line
    flags = [
        side["Flags"] if side is not None else 0
        for side in (difference["Before"], difference["After"])
    ]
    if flags[0] != flags[1]:
        yield painted(f"flags {flags[0]} -> {flags[1]}", FAINT)


def _side(version: dict[str, Any] | None) -> bytes | None:
    return base64.b64decode(version["Value"] or "") if version is not None else None


# registry history rollback KEY INDEX


def _configure_rollback(parser: argparse.ArgumentParser) -> None:
    _common(parser)
    parser.add_argument("index", metavar="INDEX", type=int, help="the index to restore")
    _flag(parser, "recurse", action="store_true", help="all keys with this prefix")
    _flag(parser, "reason", default="", help="the reason, stored with the new versions")
    _flag(parser, "dry-run", action="store_true", help="only show what would change")
    _flag(
        parser,
        "chunked",
        action="store_true",
        help="allow several transactions, which are not atomic as a whole",
    )


@_with_exit_status
def _roll_back(arguments: argparse.Namespace) -> None:
    outcome = _rolled_back(arguments).json()
    for step in outcome["Operations"]:
        if step["Verb"] == "delete":
            print(painted(f"delete {step['Key']}", RED))
        else:
            print(painted(f"set {step['Key']} to its version of index {step['Index']}", GREEN))
    count = len(outcome["Operations"])
    keys = "1 key" if count == 1 else f"{count} keys"
    if not outcome["Done"]:
        print(f"Would roll back {keys} to index {outcome['To']}")
    elif count:
        print(f"Rolled back {keys} to index {outcome['To']}")
    else:
        print(f"Nothing differs from index {outcome['To']}")


def _rolled_back(arguments: argparse.Namespace) -> Response:
    return _client(arguments).put(
        key_path("/v1/history-rollback", arguments.key),
        {
            "to": arguments.index,
            "recurse": arguments.recurse,
            "reason": arguments.reason or None,
            "dry-run": arguments.dry_run,
            "chunked": arguments.chunked,
        },
    )


COMMANDS = [
    CliCommand(
        name="history",
        help="Show the versions of a key: who wrote it, when and why",
        configure=_configure_show,
        run=_show,
    ),
    CliCommand(
        name="history diff",
        help="Compare a key or a prefix at two indexes",
        configure=_configure_diff,
        run=_diff,
    ),
    CliCommand(
        name="history rollback",
        help="Restore a key or a prefix to its state at an index",
        configure=_configure_rollback,
        run=_roll_back,
    ),
]
