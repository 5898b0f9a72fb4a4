"""Turns a function into a `CliCommand` with the usual flags for the HTTP API."""

import inspect
from argparse import ArgumentParser, Namespace, RawDescriptionHelpFormatter
from collections.abc import Callable
from typing import Any

from registry.cli.command import CLIENT_FLAGS
from registry.client import Client, Settings
from registry.hooks import CliCommand


class Flag:
    """A flag of a command. `options` are passed to `ArgumentParser.add_argument`."""

    def __init__(self, name: str, about: str, **options: Any) -> None:
        self._name = name
        self._about = about
        self._options = options

    def add_to(self, parser: ArgumentParser) -> None:
        name = self._name
        parser.add_argument(f"-{name}", f"--{name}", dest=name, help=self._about, **self._options)


FORMAT = Flag("format", "Output format.", choices=("pretty", "json"), default="pretty")


class Invocation:
    """One run of a command: its flags, and the client for the agent that they name."""

    def __init__(self, arguments: Namespace) -> None:
        self._flags = vars(arguments)
        fields = {flag.name.replace("-", "_"): self[flag.name] for flag in CLIENT_FLAGS}
        self.client = Client(Settings(fields.pop("http_addr"), **fields))

    def __getitem__(self, flag: str) -> Any:
        return self._flags[flag]


CommandFunction = Callable[[Invocation], int | None]


def command(name: str, summary: str, *flags: Flag) -> Callable[[CommandFunction], CliCommand]:
    """Make a function a command, with its docstring as the help.

    The function returns the exit status, or None for 0.
    """

    def define(function: CommandFunction) -> CliCommand:
        def configure(parser: ArgumentParser) -> None:
            parser.description = inspect.getdoc(function)
            parser.formatter_class = RawDescriptionHelpFormatter
            for flag in flags:
                flag.add_to(parser)
            for each in CLIENT_FLAGS:
                Flag(each.name, each.help, default="", metavar="value").add_to(parser)

        def run(arguments: Namespace) -> int:
            return function(Invocation(arguments)) or 0

        return CliCommand(name=name, help=summary, configure=configure, run=run)

    return define
