"""The description of a command, and the context that it runs in."""

import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple

from registry.cli.lost_writes import is_lost_write
from registry.cli.output import warn
from registry.errors import CommandError as CommandError
from registry.errors import RegistryError
from registry.errors import file_error as file_error
from registry.values.text.goflags import Flag, ParsedFlags, help_text, switch

if TYPE_CHECKING:
    from registry.client import Client

PROGRAM = "registry"

#: The start of the message if the agent does not answer a read.
QUERY_FAILED = f"Error querying {PROGRAM} agent"


def duration(value: str) -> int:
    """Parse a flag value such as `2s` (in `-wait=2s`) to nanoseconds."""
    from registry.values.text.durations import parse_duration

    try:
        return parse_duration(value)
    except ValueError:
        raise ValueError("use a number with a unit, such as 30s, 5m or 2h") from None


def duration_flag(name: str, about: str, default_s: float = 0) -> Flag:
    """A flag whose value is in nanoseconds. It selects nothing, so a later value may replace it."""
    return Flag(name, about, duration, round(default_s * 1e9), metavar="duration", lenient=True)


def _format(value: str) -> str:
    # Reject an unknown format before the request is sent. A later failure could lose a newly
    # created secret.
    if value.lower() not in ("pretty", "json"):
        raise ValueError("the formats are pretty and json")
    return value.lower()


#: Each command that lists or shows something has this flag; see `Invocation.wants_json`.
FORMAT = Flag(
    "format", "Output format: pretty or json. Default: pretty", _format, "pretty", lenient=True
)

CLIENT_FLAGS = (
    Flag(
        "http-addr",
        "Address of the agent: host:port, http(s)://host:port[/prefix] or unix:///path. Also from "
        "REGISTRY_HTTP_ADDR or CONSUL_HTTP_ADDR. Default: http://127.0.0.1:8500",
        default="",
        metavar="address",
    ),
    Flag(
        "token",
        "ACL token for the request. Also from REGISTRY_HTTP_TOKEN or CONSUL_HTTP_TOKEN.",
        default="",
        lenient=True,
    ),
    Flag("token-file", "File that holds the token.", default="", metavar="path", lenient=True),
    Flag(
        "ca-file",
        "Certificate authority to trust for https.",
        default="",
        metavar="path",
        lenient=True,
    ),
    Flag(
        "ca-path", "Directory of certificate authorities.", default="", metavar="path", lenient=True
    ),
    Flag("client-cert", "Certificate of this client.", default="", metavar="path", lenient=True),
    Flag(
        "client-key", "Key of this client's certificate.", default="", metavar="path", lenient=True
    ),
    Flag("tls-server-name", "Name to expect in the agent's certificate.", default="", lenient=True),
)

SERVER_FLAGS = (
    Flag("datacenter", "Datacenter to query; default: the agent's own.", str.lower, ""),
    switch(
        "stale",
        "Let any server answer, even one that has lost its leader; the answer might be stale.",
    ),
)

NAMESPACE_FLAG = Flag(
    "namespace", "Sent to the agent, which does not support namespaces.", default="", lenient=True
)


def _only_default(reason: str) -> Callable[[str], str]:
    def convert(value: str) -> str:
        if value not in ("", "default"):
            raise ValueError(reason)
        return value

    return convert


# A partition is refused here, because not every endpoint of the agent would refuse it.
PARTITION_FLAG = Flag(
    "partition",
    'Only "default": partitions are not supported.',
    _only_default("Partitions are a Consul Enterprise feature"),
    lenient=True,
)

#: `CommandSpec.http` -> the HTTP flags of the command.
_HTTP_FLAGS: dict[str, tuple[Flag, ...]] = {
    "": (),
    "client": CLIENT_FLAGS,
    "server": (*CLIENT_FLAGS, *SERVER_FLAGS, NAMESPACE_FLAG, PARTITION_FLAG),
}


class UsageError(CommandError):
    """A `CommandError` about the command line. Its message also says where the help is."""


def usage_line(mistake: str, command_line: str) -> str:
    """Return the one-line error message for a wrong command line.

    It ends with the suggestion in `mistake`, or else says how to get help.
    """
    return mistake if mistake.endswith("?") else f"{mistake.rstrip('.')}; see {command_line} -h"


@contextmanager
def fails_as(failure: str) -> Iterator[None]:
    """End the command with the message `failure: reason` if the block raises a `RegistryError`.

    A write whose answer was lost is not called a failure, because it may have taken effect.
    """
    try:
        yield
    except RegistryError as error:
        if is_lost_write(error):
            raise CommandError(f"Error! The outcome is unknown: {error}") from error
        raise CommandError(f"{failure}: {error}") from error


@contextmanager
def file_fails_as(failure: str, path: str) -> Iterator[None]:
    """Like `fails_as`, for an `OSError` of the file at `path`."""
    try:
        yield
    except OSError as error:
        raise CommandError(f"{failure}: {file_error(path, error)}") from error


#: Runs a command and returns its exit status; None means 0.
CommandFunction = Callable[["Invocation"], int | None]


class CommandSpec(NamedTuple):
    """The definition of a command.

    `http` adds shared flags: "client" those for connecting to an agent, "server" also -datacenter
    and -stale, and "" none.

    In a script, `-profile=$UNSET` looks like no flag at all, and would change every profile. So the
    flags of a command are strict (`Flag.strict`), unless it declares `is_consuls` or `is_read`.
    Such a command can still make one flag strict, by listing `FLAG.strict()`.
    """

    usage: str  # "NAME [options] ARGUMENTS"
    run: CommandFunction
    flags: Sequence[Flag] = ()
    http: str = "server"
    #: The command parses its flags itself: `run` gets all words as arguments.
    raw: bool = False
    #: Whether the arguments are another program's command line, so that -h there is not for us.
    takes_program: bool = False
    #: Whether flags may also follow arguments. Keep this off for Consul's commands, where a later
    #: `-word` may be a stranger's data. The command then refuses its own flags in that place.
    flags_anywhere: bool = False
    #: Printed before the reason if the client cannot be created.
    no_client: str = f"Error connecting to {PROGRAM} agent"
    #: Whether Consul has this command. Its flags keep Go's rules, because scripts rely on them.
    is_consuls: bool = False
    #: Whether this command of ours changes nothing in the registry.
    is_read: bool = False
    #: The command that shows whether this one's write took effect, if the answer is lost.
    shown_by: str = "status"

    @property
    def name(self) -> str:
        return self.usage.partition(" [options]")[0]

    @property
    def all_flags(self) -> tuple[Flag, ...]:
        """The command's own flags and the shared ones, with the strictness that applies."""
        flags = (*self.flags, *_HTTP_FLAGS[self.http])
        return flags if self.is_consuls or self.is_read else tuple(flag.strict() for flag in flags)

    def help(self) -> str:
        # Imported here, because the import would take a seventh of the run time of
        # `registry kv get`.
        import inspect

        about = inspect.cleandoc(self.run.__doc__ or "").replace("\n$ ", "\n  ")
        groups = [("Command Options", self.flags)] if self.flags else []
        if self.http:
            groups.append(("HTTP API Options", CLIENT_FLAGS))
        if self.http == "server":
            groups.append(("Server Options", (*SERVER_FLAGS, PARTITION_FLAG)))
        return help_text(f"{PROGRAM} {self.usage}", groups, about)


#: The commands of the modules that are imported so far, by name.
DEFINED: dict[str, CommandSpec] = {}


def command(usage: str, *flags: Flag, **more: Any) -> Callable[[CommandFunction], CommandFunction]:
    """Define the decorated function as a command. `more` are further fields of `CommandSpec`.

    The function's docstring is the help text. Lines that start with `$ ` are examples.
    """

    def define(run: CommandFunction) -> CommandFunction:
        spec = CommandSpec(usage, run, flags, **more)
        DEFINED[spec.name] = spec
        return run

    return define


class Invocation:
    """One run of a command: its flags, its arguments and the HTTP client."""

    def __init__(self, command: CommandSpec, flags: ParsedFlags, arguments: list[str]) -> None:
        self.command = command
        self.flags = flags
        self.arguments = arguments
        #: Whether to warn if ACLs filter an answer. It turns False after the first warning.
        self.warns_of_filter = True

    def __getitem__(self, flag: str) -> Any:
        return self.flags[flag]

    @property
    def wants_json(self) -> bool:
        """Whether -format=json was given. The command must then print only with `print_json`."""
        return bool(self.flags.values.get("format") == "json")

    @cached_property
    def client(self) -> Client:
        """The client for the agent. Raises `CommandError` if an address or a file is invalid."""
        # Imported here, because `registry agent` does not need the HTTP client.
        from registry.client import Client, Settings

        # The fields of `Settings` are named like the flags, except for the address.
        flags = _HTTP_FLAGS[self.command.http]
        fields = {flag.name.replace("-", "_"): self[flag.name] for flag in flags}
        address = fields.pop("http_addr")
        fields.pop("partition", None)
        with fails_as(self.command.no_client):
            return Client(Settings(address, **fields), self._warn_incomplete)

    def _warn_incomplete(self, reason: str) -> None:
        if self.warns_of_filter:
            self.warns_of_filter = False
            warn(f"Warning! {reason}.")

    def agent_facts(self, failure: str = QUERY_FAILED) -> Any:
        """Return the response of `/v1/agent/self`.

        Also used to test that the agent is reachable.
        """
        with fails_as(failure):
            return self.client.get("/v1/agent/self").json()

    def validate_argument_count(self, count_max: int) -> None:
        if (count := len(self.arguments)) > count_max:
            raise CommandError(f"Too many arguments (expected {count_max}, got {count})")

    def only_argument(self, name: str) -> str:
        """Return the only argument. Raises `CommandError` if there is none or more."""
        self.validate_argument_count(1)
        if not self.arguments:
            raise CommandError(f"Missing {name} argument")
        return self.arguments[0]

    def explain(self, step: str) -> None:
        """Print a step of the command, if -verbose is set."""
        if self["verbose"]:
            print(step, flush=True)


def read_data(argument: str, failure: str = "Error!") -> bytes:
    """Return the bytes of a DATA argument: @FILE, - for standard input, or the text itself.

    Raises `CommandError` if the file cannot be read; its message starts with `failure`.
    """
    if argument.startswith("@"):
        path = argument[1:]
        with file_fails_as(f"{failure} Failed to read file", path), open(path, "rb") as file:
            return file.read()
    if argument == "-":
        return sys.stdin.buffer.read()
    return argument.encode("utf-8", "surrogateescape")


def validate_pattern(pattern: str, what: str) -> None:
    """Raise `CommandError` if the pattern is not a valid regular expression."""
    try:
        re.compile(pattern)
    except re.error as error:
        raise CommandError(
            f"Failed to compile {what} regexp: error parsing regexp: {error}"
        ) from error


def without_unset(fields: Mapping[str, object]) -> dict[str, object]:
    """Drop the empty fields of a request, because an older agent rejects fields that are new."""
    return {name: value for name, value in fields.items() if value}
