"""The description of a command, and the context that it runs in."""

from __future__ import annotations

import io
import os
import re
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from types import FrameType
from typing import Any

from registry.client import Client, Settings
from registry.errors import ConfigError, RegistryError
from registry.goflags import Flag, ParsedFlags, boolean, help_text

PROGRAM = "registry"

CLIENT_FLAGS = (
    Flag(
        "http-addr",
        "Address of the agent: host:port, http://, https:// or unix:///path. Also from "
        "REGISTRY_HTTP_ADDR or CONSUL_HTTP_ADDR. Default: http://127.0.0.1:8500",
        default="",
        metavar="address",
    ),
    Flag(
        "token",
        "ACL token of the request. Also from REGISTRY_HTTP_TOKEN or CONSUL_HTTP_TOKEN.",
        default="",
    ),
    Flag("token-file", "File that holds the token.", default="", metavar="path"),
    Flag("ca-file", "Certificate authority to trust for https.", default="", metavar="path"),
    Flag("ca-path", "Directory of certificate authorities.", default="", metavar="path"),
    Flag("client-cert", "Certificate of this client.", default="", metavar="path"),
    Flag("client-key", "Key of this client's certificate.", default="", metavar="path"),
    Flag("tls-server-name", "Name to expect in the agent's certificate.", default=""),
)

SERVER_FLAGS = (
    Flag("datacenter", "Datacenter to ask; default: the agent's own.", default=""),
    Flag(
        "stale",
        "Let any server answer, even one that has lost its leader; the answer may be old.",
        boolean,
        default=False,
    ),
)

NAMESPACE_FLAG = Flag(
    "namespace", "Sent to the agent, which does not support namespaces.", default=""
)


class CommandError(Exception):
    """Ends the command: `text` is printed on standard error, `status` is the exit status."""

    def __init__(self, text: str, status: int = 1) -> None:
        self.text, self.status = text, status
        super().__init__(text)


class UsageError(CommandError):
    """A `CommandError` after which the command's help is printed."""


@dataclass(frozen=True, slots=True)
class CommandSpec:
    """One command. `http` selects its HTTP flags: "client", "server" (both sets) or "" (none)."""

    name: str
    arguments: str  # as in the usage line
    about: str  # the first line is the summary
    run: Callable[[Invocation], int | None]
    flags: Sequence[Flag] = ()
    http: str = "server"
    #: The command parses its flags itself: `run` gets all words as arguments.
    raw: bool = False
    #: Its arguments are a command line, in which -h does not ask for our help.
    takes_program: bool = False
    #: Flags may also follow arguments. Not allowed for commands that existing scripts use: there,
    #: such a word is an argument.
    flags_anywhere: bool = False
    #: Printed before the reason if the client cannot be created.
    no_client: str = f"Error connecting to {PROGRAM} agent"

    @property
    def all_flags(self) -> tuple[Flag, ...]:
        more: tuple[Flag, ...] = ()
        if self.http:
            more += CLIENT_FLAGS
        if self.http == "server":
            more += (*SERVER_FLAGS, NAMESPACE_FLAG)
        return (*self.flags, *more)

    def help(self) -> str:
        usage = f"{PROGRAM} {self.name} [options] {self.arguments}".rstrip()
        groups = [("Command Options", self.flags)] if self.flags else []
        if self.http:
            groups.append(("HTTP API Options", CLIENT_FLAGS))
        if self.http == "server":
            groups.append(("Server Options", SERVER_FLAGS))
        return help_text(usage, groups, self.about)


@dataclass
class Invocation:
    """One run of a command: its flags, its arguments and the HTTP client."""

    command: CommandSpec
    flags: ParsedFlags
    arguments: list[str] = field(default_factory=list)

    def __getitem__(self, flag: str) -> Any:
        return self.flags[flag]

    @cached_property
    def client(self) -> Client:
        """The client for the agent. Raises `CommandError` if an address or a file is invalid."""
        server = self.command.http == "server"
        settings = Settings(
            address=self["http-addr"],
            token=self["token"],
            token_file=self["token-file"],
            ca_file=self["ca-file"],
            ca_path=self["ca-path"],
            client_cert=self["client-cert"],
            client_key=self["client-key"],
            tls_server_name=self["tls-server-name"],
            datacenter=self["datacenter"] if server else "",
            namespace=self["namespace"] if server else "",
            stale=self["stale"] if server else False,
        )
        try:
            return Client(settings)
        except ConfigError as problem:
            raise CommandError(f"{self.command.no_client}: {problem}") from problem

    def agent_facts(self) -> dict[str, Any]:
        """Return what the agent reports about itself. Also shows that the agent can be reached."""
        try:
            facts: dict[str, Any] = self.client.get("/v1/agent/self").json()
        except RegistryError as problem:
            raise CommandError(f"Error querying {PROGRAM} agent: {problem}") from problem
        return facts


def write_utf8() -> None:
    """Print UTF-8 in every locale. Arguments that are not valid UTF-8 are printed byte for byte."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors="surrogateescape")


def say(text: str) -> None:
    print(text)


def say_now(text: str) -> None:
    """Print and flush, so that a program reading a pipe sees the line at once."""
    print(text, flush=True)


def say_outline(text: str) -> None:
    """Print what the command is doing, as opposed to its results."""
    say_now(f"==> {text}")


def say_bytes(data: bytes) -> None:
    """Print a value unchanged, followed by a line end. It need not be text."""
    sys.stdout.flush()
    sys.stdout.buffer.write(data + b"\n")
    sys.stdout.buffer.flush()


def warn(text: str) -> None:
    """Print a message on standard error; in red on a terminal, unless NO_COLOR is set."""
    if sys.stderr.isatty() and "NO_COLOR" not in os.environ:
        text = f"\033[31m{text}\033[0m"
    print(text, file=sys.stderr)


def table(rows: Sequence[Sequence[str]], *, gap: int = 2) -> str:
    """Format rows as aligned columns, without spaces at line ends."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join(
        (" " * gap)
        .join(cell.ljust(width) for cell, width in zip(row, widths, strict=True))
        .rstrip()
        for row in rows
    )


def read_data(argument: str) -> bytes:
    """Return the bytes of a DATA argument: @FILE, - for standard input, or the text itself.

    Raises `CommandError` if the file cannot be read.
    """
    if argument.startswith("@"):
        return read_file(argument[1:])
    if argument == "-":
        return sys.stdin.buffer.read()
    return argument.encode("utf-8", "surrogateescape")


def read_file(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError as problem:
        reason = file_error(path, problem)
        raise CommandError(f"Error! Failed to read file: {reason}") from problem


def file_error(path: str, problem: OSError) -> str:
    """Why a file cannot be read, in the wording that existing scripts expect."""
    verb = "read" if isinstance(problem, IsADirectoryError) else "open"
    return f"{verb} {path}: {(problem.strerror or str(problem)).lower()}"


@contextmanager
def handled_by(
    handler: Callable[[int, FrameType | None], Any] | signal.Handlers, *numbers: signal.Signals
) -> Iterator[None]:
    """Use `handler` for these signals inside the `with` block."""
    before = [(number, signal.signal(number, handler)) for number in numbers]
    try:
        yield
    finally:
        for number, previous in before:
            signal.signal(number, previous)


#: A dropped interrupt is raised again after this time.
_AGAIN_S = 0.01


@contextmanager
def ended_by_signals() -> Iterator[None]:
    """Treat SIGTERM like SIGINT, as a `KeyboardInterrupt`, and make sure that none is lost.

    If a signal arrives while Python finalizes an object, Python drops the exception. The interrupt
    is then raised again a moment later.
    """

    def dropped(what: Any) -> None:
        if what.exc_type is KeyboardInterrupt:
            signal.setitimer(signal.ITIMER_REAL, _AGAIN_S)
        else:
            report(what)

    report, sys.unraisablehook = sys.unraisablehook, dropped
    try:
        with handled_by(signal.default_int_handler, signal.SIGTERM, signal.SIGALRM):
            try:
                yield
            finally:
                signal.setitimer(signal.ITIMER_REAL, 0)
    finally:
        sys.unraisablehook = report


def start_error(words: Sequence[str], problem: OSError) -> str:
    """Why a program cannot be started, in the wording that existing scripts expect."""
    if "/" not in words[0] and isinstance(problem, FileNotFoundError):
        return f'exec: "{words[0]}": executable file not found in $PATH'
    return f"fork/exec {words[0]}: {(problem.strerror or str(problem)).lower()}"


def exit_text(status: int) -> str:
    """How a failed program ended. A negative status is the number of a signal."""
    if status >= 0:
        return f"exit status {status}"
    return f"signal: {signal.strsignal(-status) or -status}".lower()


def only_argument(call: Invocation, name: str) -> str:
    """Return the only argument of the command. Raises `CommandError` if there is none or more."""
    match call.arguments:
        case []:
            raise CommandError(f"Missing {name} argument")
        case [argument]:
            return argument
    raise CommandError(f"Too many arguments (expected 1, got {len(call.arguments)})")


def validate_no_arguments(call: Invocation) -> None:
    """Raise `CommandError` if there are any arguments."""
    if call.arguments:
        raise CommandError(f"Too many arguments (expected 0, got {len(call.arguments)})")


def validate_pattern(pattern: str, what: str) -> None:
    """Raise `CommandError` if the pattern is not a valid regular expression."""
    try:
        re.compile(pattern)
    except re.error as problem:
        raise CommandError(
            f"Failed to compile {what} regexp: error parsing regexp: {problem}"
        ) from problem


def duration(value: str) -> int:
    """Parse a flag value such as `2s` (in `-wait=2s`) to nanoseconds."""
    from registry.values.durations import parse_duration

    try:
        return parse_duration(value)
    except ValueError:
        raise ValueError("parse error") from None
