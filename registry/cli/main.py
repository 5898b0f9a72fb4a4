"""Finds the command by its name in `registry.cli.table`, and runs it."""

import atexit
import gc
import os
import sys
from collections.abc import Iterable, Sequence
from itertools import dropwhile, takewhile

from registry.cli.command import (
    DEFINED,
    PROGRAM,
    CommandError,
    CommandSpec,
    Invocation,
    UsageError,
    usage_line,
)
from registry.cli.lost_writes import check_hint
from registry.cli.output import drop_output, fill_closed_streams, warn, write_utf8
from registry.cli.table import COMMANDS, EVERYDAY, GROUPS, PACKAGES, load, longest_name
from registry.errors import RegistryError
from registry.spelling import closest_name, did_you_mean
from registry.values.text.goflags import FlagError, HelpWanted, MisplacedFlag, parse_flags

HELP_FLAGS = ("-h", "-help", "--help")
HELP_WORDS = (*HELP_FLAGS, "help")
VERSION_WORDS = ("-v", "-version", "--version")


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command line and return its exit status: 127 if the command does not exist."""
    words = list(sys.argv[1:] if arguments is None else arguments)
    if arguments is None:
        # When run as a program, collect garbage less often, to start and exit faster. `max` keeps
        # the higher threshold that an agent has already set.
        gc.set_threshold(max(50_000, gc.get_threshold()[0]))
        atexit.register(gc.freeze)
    if "COMP_LINE" in os.environ:
        from registry.cli.completion import complete

        return complete(os.environ["COMP_LINE"], os.environ.get("COMP_POINT"))
    fill_closed_streams()
    write_utf8()
    try:
        status = _dispatch(words)
        if words[:1] != ["agent"]:  # an agent must not fail because a log line is lost
            sys.stdout.flush()  # flush here, where a closed pipe is handled
        return status
    except (CommandError, RegistryError) as error:
        from registry.cli.denials import connection_hint, explain_error

        text = str(error) if isinstance(error, CommandError) else f"Error: {error}"
        hint = check_hint(error, _shown_by(words)) or connection_hint(error)
        warn(text if hint in text else text + hint)
        explain_error(error)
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
    except KeyboardInterrupt as error:
        if hint := check_hint(error, _shown_by(words)):
            warn(f"Interrupted after the request was sent; the change may have been made{hint}")
        return 130


def _shown_by(words: list[str]) -> str:
    """Return the command that shows the effect of this command line, which may be a plugin's."""
    command = DEFINED.get(longest_name(words, COMMANDS))
    return command.shown_by if command else "status"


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
    """Print the help of a group, or report an unknown command. Returns 0 if help was requested."""
    if any(word in HELP_WORDS for word in words):
        print(group_help(group))
        return 0
    if words:
        _report_unknown(group, words[0], [*COMMANDS, *GROUPS])
    else:
        print(group_help(group), file=sys.stderr)
    return 1


def _report_early_flags(words: list[str]) -> int:
    """Report flags that precede the command's name as an error, unless one is a help flag."""
    rest = list(dropwhile(lambda word: word.startswith("-"), words))
    if any(word in HELP_FLAGS for word in words):
        return _show_help([word for word in rest if word not in HELP_FLAGS])
    # Look for the command at each position, because a flag's value may come before it.
    names = (longest_name(rest[at:], {*COMMANDS, *GROUPS}) for at in range(len(rest)))
    flag = words[0].partition("=")[0]  # drop the value, which may be a token
    if name := next(filter(None, names), ""):
        warn(f"Flags belong after the command; did you mean {PROGRAM} {name} {flag}?")
        return 1
    _report_unknown("", flag, VERSION_WORDS[1:2])
    return 127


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
    """Parse the command's flags and run it. A usage error is printed as a single line."""
    try:
        if command.raw:
            return command.run(Invocation(command, parse_flags((), ()), list(words))) or 0
        flags = parse_flags(
            command.all_flags,
            words,
            anywhere=command.flags_anywhere,
            strict=not command.takes_program,
        )
        if not command.takes_program and _wants_help(words):
            raise HelpWanted
        return command.run(Invocation(command, flags, flags.arguments)) or 0
    except HelpWanted:
        print(command.help())
        return 0
    except MisplacedFlag as error:
        warn(_misplaced_text(command, error))
        return 1
    except (FlagError, UsageError) as error:
        warn(usage_line(str(error), f"{PROGRAM} {command.name}"))
        return 1


def _misplaced_text(command: CommandSpec, error: MisplacedFlag) -> str:
    """Show the right order, without any word of the user's: it may be a secret."""
    line = f"{PROGRAM} {command.name}"
    arguments = command.usage.partition(" [options]")[2].strip()
    if not arguments or arguments.startswith("-"):
        return usage_line(f"Too many arguments: a word before -{error.flag.name} is no flag", line)
    flag = f"-{error.flag.name}{'' if error.flag.is_switch else '=...'}"
    remedy = "" if command.takes_program else "; if it is data, put -- before it"
    return f"{error}: {line} {flag} {arguments}{remedy}"


def _wants_help(words: Sequence[str]) -> bool:
    """Return whether a help flag occurs anywhere before a `--`, even after arguments."""
    return any(word in HELP_FLAGS for word in takewhile(lambda word: word != "--", words))


def _run_from_plugin(words: list[str]) -> int:
    """Run a plugin's command. This is tried last, because plugins load slowly."""
    from registry.cli.commands.plugins import cli_commands
    from registry.cli.plugin_commands import run_command

    commands = cli_commands()
    if name := longest_name(words, commands):
        return run_command(commands[name], words[len(name.split()) :])
    names = [*COMMANDS, *GROUPS, *commands]
    if not any(name.startswith(f"{words[0]} ") for name in commands):
        if package := PACKAGES.get(words[0]):
            warn(f"{PROGRAM} {words[0]} needs the package {package}. Install it first.")
        else:
            _report_unknown("", words[0], names)
    elif words[1:] and words[1] not in HELP_WORDS:
        _report_unknown(words[0], words[1], names)
    else:
        of_group = {
            name: each.help for name, each in commands.items() if name.startswith(f"{words[0]} ")
        }
        print(f"Subcommands:\n{_listing(of_group)}", file=sys.stdout if words[1:] else sys.stderr)
        return 0 if words[1:] else 1
    return 127


def _report_unknown(group: str, word: str, names: Iterable[str]) -> None:
    """Report that a group ("" for the top level) has no command `word`, and suggest another.

    The suggestion may be in a subgroup: `list-peers` suggests `operator raft list-peers`.
    """
    start = f"{group} ".lstrip()
    below = [name.removeprefix(start) for name in names if name.startswith(start)]
    ends = [name for name in below if name.endswith(f" {word}")]
    close = ends[0] if len(ends) == 1 else closest_name(word, (name.split()[0] for name in below))
    line = f"{PROGRAM} {group}".rstrip()
    hint = did_you_mean(close and f"{line} {close}")
    warn(usage_line(f'There is no command "{line} {word}"{hint}', line))


def overview() -> str:
    return (
        f"Usage: {PROGRAM} [--version] [--help] <command> [<args>]\n\n"
        "Start with `agent` to run one, `status` for health, `catalog` for services, `kv` for\n"
        "keys, `release` to change the configuration of applications, or `docs` for the manual.\n\n"
        "Available commands are:\n" + _listing(_summaries(""))
    )


def _plugins_overview() -> str:
    """The commands of plugins for the overview. Loading them is slow, so only for help requests."""
    from registry.cli.commands.plugins import cli_commands

    found = {name: command.help for name, command in cli_commands().items()}
    return "\n\nPlugin commands:\n" + _listing(found) if found else ""


def group_help(group: str) -> str:
    head = f"Usage: {PROGRAM} {group} <subcommand> [options] [args]\n\n  {GROUPS[group]}.\n\n"
    summaries = _summaries(group)
    if everyday := EVERYDAY.get(group):
        first = _listing(summaries, everyday)
        others = _listing(summaries, sorted(summaries.keys() - everyday))
        return f"{head}Everyday subcommands:\n{first}\n\nOther subcommands:\n{others}"
    return f"{head}Subcommands:\n{_listing(summaries)}"


def _summaries(group: str) -> dict[str, str]:
    """The commands and groups directly in a group, by their last word. "" is the whole program."""
    every = {name: about for name, (_, about) in COMMANDS.items()} | GROUPS
    return {name.split()[-1]: every[name] for name in every if name.rpartition(" ")[0] == group}


def _listing(names: dict[str, str], shown: Sequence[str] = ()) -> str:
    width = max(map(len, names))
    return "\n".join(f"    {name.ljust(width)}    {names[name]}" for name in shown or sorted(names))
