"""Runs a command of a plugin, with the usual connection flags beside the plugin's own."""

import argparse
import os
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import takewhile
from typing import TYPE_CHECKING, NoReturn, override

from registry.cli.command import CLIENT_FLAGS, PROGRAM, CommandError, usage_line
from registry.cli.table import COMMANDS
from registry.spelling import closest_name
from registry.values.text.goflags import UnknownFlag

if TYPE_CHECKING:
    from registry.hooks import CliCommand

#: Each connection flag, and the variable through which it reaches a `Client()` of the plugin.
_VARIABLES = {
    "http-addr": "REGISTRY_HTTP_ADDR",
    "token": "REGISTRY_HTTP_TOKEN",
    "token-file": "REGISTRY_HTTP_TOKEN_FILE",
    "ca-file": "REGISTRY_CACERT",
    "ca-path": "REGISTRY_CAPATH",
    "client-cert": "REGISTRY_CLIENT_CERT",
    "client-key": "REGISTRY_CLIENT_KEY",
    "tls-server-name": "REGISTRY_TLS_SERVER_NAME",
}


def command_name_error(name: str) -> str | None:
    """Return why nobody could call a plugin's command with this name, or None."""
    words = name.split()
    if not words or name != " ".join(words) or any(each.startswith("-") for each in words):
        return f'the name of the command "{name}" must be words with one space between them'
    if words[0] in {"help", *(each.split()[0] for each in COMMANDS)}:
        return (
            f'the command "{name}" can never be called, because `{PROGRAM} {words[0]}` is built in;'
            " begin its name with another word"
        )
    return None


def run_command(found: CliCommand, words: list[str]) -> int:
    """Run the command of a plugin with these arguments."""
    parser = _Parser(prog=f"{PROGRAM} {found.name}", description=found.help)
    found.configure(parser)
    for each in parser.with_subcommands():
        each.add_usual_flags()
    try:
        parsed = parser.parse_all(words)
    except SystemExit as end:
        return 1 if end.code else 0  # argparse has printed the help
    given = vars(parsed)
    variables = {name: given.pop(name) for name in _VARIABLES.values() if name in given}
    if variables.get(_VARIABLES["token"]):  # the flag beats a token file from the environment
        variables = (
            dict.fromkeys((_VARIABLES["token-file"], "CONSUL_HTTP_TOKEN_FILE"), "") | variables
        )
    with _environment(variables):
        return found.run(parsed)


@contextmanager
def _environment(variables: dict[str, str]) -> Iterator[None]:
    before = {name: os.environ[name] for name in variables if name in os.environ}
    os.environ.update(variables)
    try:
        yield
    finally:
        for name in variables:
            os.environ.pop(name, None)
        os.environ.update(before)


class _Parser(argparse.ArgumentParser):
    """Reports a wrong command line in one line, like the built-in commands."""

    @override
    def error(self, message: str) -> NoReturn:
        raise CommandError(usage_line(message, self.prog))

    def with_subcommands(self) -> set[_Parser]:
        groups = (it for it in self._actions if isinstance(it, argparse._SubParsersAction))
        below = (each for group in groups for each in group.choices.values())
        return {self}.union(*(it.with_subcommands() for it in below if isinstance(it, _Parser)))

    def add_usual_flags(self) -> None:
        """Add the connection flags and `-help`. A flag of the plugin gets their other spelling."""
        known = self._option_string_actions
        group = self.add_argument_group("HTTP API options")
        for flag in CLIENT_FLAGS:
            spellings = f"-{flag.name}", f"--{flag.name}"
            if own := known.get(spellings[0]) or known.get(spellings[1]):
                known.update(dict.fromkeys(spellings, own))
                continue
            group.add_argument(
                *spellings,
                dest=_VARIABLES[flag.name],
                default=argparse.SUPPRESS,
                metavar=flag.metavar or "value",
                help=flag.help,
            )
        if "--help" in known:
            known.setdefault("-help", known["--help"])

    def parse_all(self, words: list[str]) -> argparse.Namespace:
        """Like `parse_args`, with a suggestion for a misspelled flag."""
        known = [flag for each in self.with_subcommands() for flag in each._option_string_actions]
        flags = (word.partition("=")[0] for word in takewhile(lambda word: word != "--", words))
        unknown = [flag for flag in flags if flag.startswith("-") and flag not in known]
        for flag in unknown:
            if flag.startswith("-h") and " " not in flag:  # argparse would take it for `-h`
                raise CommandError(str(UnknownFlag(flag, closest_name(flag, reversed(known)))))
        try:
            return self.parse_args(words)
        except CommandError:
            # Look for a misspelled flag first. argparse would only report that a required flag is
            # missing.
            for flag in unknown:
                if close := closest_name(flag, reversed(known)):
                    raise CommandError(str(UnknownFlag(flag, close))) from None
            raise
