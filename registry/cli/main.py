"""Finds the command by its name in `registry.cli.table`, and runs it."""

from __future__ import annotations

import atexit
import gc
import os
import sys
from collections.abc import Sequence
from itertools import dropwhile, takewhile

from registry.cli.command import PROGRAM, CommandError, CommandSpec, Invocation, UsageError
from registry.cli.output import drop_output, warn, write_utf8
from registry.cli.table import COMMANDS, GROUPS, load, longest_name
from registry.errors import RegistryError
from registry.values.goflags import FlagError, HelpWanted, parse_flags

HELP_FLAGS = ("-h", "-help", "--help")
HELP_WORDS = (*HELP_FLAGS, "help")
VERSION_WORDS = ("-v", "-version", "--version")


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command line and return its exit status: 127 if the command does not exist."""
    words = list(sys.argv[1:] if arguments is None else arguments)
    if arguments is None:
        # The process is ours. Do not search its modules for garbage while they load, or at exit.
        gc.set_threshold(50_000)
        atexit.register(gc.freeze)
    if "COMP_LINE" in os.environ:
        from registry.cli.completion import complete

        return complete(os.environ["COMP_LINE"], os.environ.get("COMP_POINT"))
    write_utf8()
    try:
        status = _dispatch(words)
        if words[:1] != ["agent"]:  # a lost log line is no failure of an agent
            sys.stdout.flush()  # flush here, where a closed pipe is handled
        return status
    except (CommandError, RegistryError) as error:
        from registry.cli.denials import warn_of_denial

        warn(str(error) if isinstance(error, CommandError) else f"Error: {error}")
        warn_of_denial(error)
        return 1
    except BrokenPipeError:
        # The reader has closed the pipe (`registry kv export | head`), so print no message.
        drop_output()
        return 1
    except OSError as error:
        path = f"{error.filename}: " if error.filename else ""
        warn(f"Error: {path}{error.strerror or error}")
        drop_output()
        return 1
    except KeyboardInterrupt:
        return 130


def _dispatch(words: list[str]) -> int:
    if not words:
        print(overview(), file=sys.stderr)
        return 127
    first = words[0]
    if first in HELP_WORDS:
        return _show_help(words[1:])
    if first in VERSION_WORDS:
        return run(load("version"), words[1:])
    if first in ("-autocomplete-install", "-autocomplete-uninstall"):
        from registry.cli.completion import install, uninstall

        return (install if first.endswith("-install") else uninstall)()
    if name := longest_name(words, COMMANDS):
        return run(load(name), words[len(name.split()) :])
    if group := longest_name(words, GROUPS):
        return _show_group(group, words[len(group.split()) :])
    if first.startswith("-"):
        return _report_early_flags(words)
    return _run_from_plugin(words)


def _show_group(group: str, words: list[str]) -> int:
    """Print the help of a group. Returns 1 unless the help was requested."""
    wanted = any(word in HELP_WORDS for word in words)
    print(group_help(group), file=sys.stdout if wanted else sys.stderr)
    if words and not wanted:
        warn(f"\nThere is no command {PROGRAM} {group} {words[0]}.")
    return 0 if wanted else 1


def _report_early_flags(words: list[str]) -> int:
    """Report flags before the command, and print the help of the command after them."""
    rest = list(dropwhile(lambda word: word.startswith("-"), words))
    if any(word in HELP_FLAGS for word in words):
        return _show_help([word for word in rest if word not in HELP_FLAGS])
    name = longest_name(rest, {*COMMANDS, *GROUPS})
    if not name:
        return _unknown(words)
    warn(
        "Invalid flags before the subcommand. If these flags are for\n"
        "the subcommand, please put them after the subcommand.\n"
    )
    print(load(name).help() if name in COMMANDS else group_help(name), file=sys.stderr)
    return 1


def _show_help(words: list[str]) -> int:
    if name := longest_name(words, COMMANDS):
        return run(load(name), ["-h"])
    if name := longest_name(words, GROUPS):
        print(group_help(name))
    elif words:
        return _run_from_plugin([*words, "-h"])
    else:
        print(overview() + _plugins_overview())
    return 0


def run(command: CommandSpec, words: Sequence[str]) -> int:
    """Parse the command's flags and run it. For invalid flags, print its help on standard error."""
    try:
        if command.raw:
            return command.run(Invocation(command, parse_flags((), ()), list(words))) or 0
        flags = parse_flags(command.all_flags, words, anywhere=command.flags_anywhere)
        if not command.takes_program and _wants_help(words):
            raise HelpWanted
        return command.run(Invocation(command, flags, flags.arguments)) or 0
    except HelpWanted:
        print(command.help())
        return 0
    except FlagError as error:
        warn(str(error))
    except UsageError as error:
        if str(error):
            warn(f"{error}\n")
    print(command.help(), file=sys.stderr)
    return 1


def _wants_help(words: Sequence[str]) -> bool:
    """Return whether a help flag occurs anywhere before a `--`, even after arguments."""
    return any(word in HELP_FLAGS for word in takewhile(lambda word: word != "--", words))


def _run_from_plugin(words: list[str]) -> int:
    """Run a command of a plugin. Plugins load slowly, so only if no built-in command matches."""
    from registry.cli.commands.plugins import cli_commands, run_command

    commands = cli_commands()
    if name := longest_name(words, commands):
        return run_command(commands[name], words[len(name.split()) :])
    return _unknown(words)


def _unknown(words: list[str]) -> int:
    """Print the overview, and the error below it, where it is visible."""
    print(overview(), file=sys.stderr)
    warn(f"\nThere is no command {PROGRAM} {words[0]}.")
    return 127


def overview() -> str:
    """The help text of the whole program."""
    return (
        f"Usage: {PROGRAM} [--version] [--help] <command> [<args>]\n\n"
        "Available commands are:\n" + _listing(_summaries(""))
    )


def _plugins_overview() -> str:
    """The commands of plugins for the overview. Loading them is slow, so only for help requests."""
    from registry.cli.commands.plugins import cli_commands

    found = {name: command.help for name, command in cli_commands().items()}
    return "\n\nCommands of plugins:\n" + _listing(found) if found else ""


def group_help(group: str) -> str:
    """The help text of a group, with its commands and sub-groups."""
    return (
        f"Usage: {PROGRAM} {group} <subcommand> [options] [args]\n\n  {GROUPS[group]}.\n\n"
        "Subcommands:\n" + _listing(_summaries(group))
    )


def _summaries(group: str) -> dict[str, str]:
    """The commands and groups directly in a group, by their last word. "" is the whole program."""
    every = {name: about for name, (_, about) in COMMANDS.items()} | GROUPS
    return {name.split()[-1]: every[name] for name in every if name.rpartition(" ")[0] == group}


def _listing(names: dict[str, str]) -> str:
    width = max(map(len, names))
    return "\n".join(f"    {name.ljust(width)}    {names[name]}" for name in sorted(names))
