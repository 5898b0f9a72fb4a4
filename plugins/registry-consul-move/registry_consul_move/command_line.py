"""Turns a function into a `CliCommand` with the usual flags for the HTTP API."""

from __future__ import annotations

import inspect
from argparse import ArgumentParser, Namespace, RawDescriptionHelpFormatter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from registry.cli.output import warn
from registry.client import Client, Settings
from registry.errors import RegistryError
from registry.hooks import CliCommand


class CommandError(Exception):
    """Ends the command with status 1. The message is printed on standard error."""


@contextmanager
def fails_as(failure: str) -> Iterator[None]:
    """End the command with the message `failure: reason` if the block raises a `RegistryError`."""
    try:
        yield
    except RegistryError as error:
        raise CommandError(f"{failure}: {error}") from error


class Flag:
    """The `options` are those of `ArgumentParser.add_argument`."""

    def __init__(self, name: str, about: str, **options: Any) -> None:
        self._name, self._about, self._options = name, about, options

    def add_to(self, parser: ArgumentParser) -> None:
        name = self._name
        parser.add_argument(f"-{name}", f"--{name}", dest=name, help=self._about, **self._options)


FORMAT = Flag("format", "Output format.", choices=("pretty", "json"), default="pretty")

#: A flag -> its field of `Settings`, and its help.
_CLIENT_FLAGS = {
    "http-addr": ("address", "Address of the agent. Default: CONSUL_HTTP_ADDR, or this machine."),
    "token": ("token", "ACL token. Default: CONSUL_HTTP_TOKEN."),
    "token-file": ("token_file", "File that holds the token."),
    "ca-file": ("ca_file", "Certificate authority to trust for https."),
    "ca-path": ("ca_path", "Directory of certificate authorities."),
    "client-cert": ("client_cert", "Certificate of this client."),
    "client-key": ("client_key", "Key of this client's certificate."),
    "tls-server-name": ("tls_server_name", "Name to expect in the agent's certificate."),
}


class Invocation:
    """One run of a command: its flags, and the client for the agent that they name."""

    def __init__(self, arguments: Namespace) -> None:
        self._flags = vars(arguments)
        self.client = Client(
            Settings(**{field: self[flag] for flag, (field, _) in _CLIENT_FLAGS.items()})
        )

    def __getitem__(self, flag: str) -> Any:
        return self._flags[flag]


CommandFunction = Callable[[Invocation], int | None]


def command(name: str, summary: str, *flags: Flag) -> Callable[[CommandFunction], CliCommand]:
    """The function returns the exit status, or None for 0. Its docstring is the help text."""

    def define(function: CommandFunction) -> CliCommand:
        def configure(parser: ArgumentParser) -> None:
            parser.description = inspect.getdoc(function)
            parser.formatter_class = RawDescriptionHelpFormatter
            for flag in flags:
                flag.add_to(parser)
            for flag_name, (_, about) in _CLIENT_FLAGS.items():
                Flag(flag_name, about, default="", metavar="value").add_to(parser)

        def run(arguments: Namespace) -> int:
            try:
                return function(Invocation(arguments)) or 0
            except CommandError as error:
                warn(str(error))
                return 1

        return CliCommand(name=name, help=summary, configure=configure, run=run)

    return define
