"""Shell completion: `complete -C registry registry` calls this program, with COMP_LINE set."""

import io
import shlex
import shutil
import sys
from collections.abc import Iterable
from contextlib import redirect_stderr
from pathlib import Path

from registry.cli.command import PROGRAM
from registry.cli.table import COMMANDS, GROUPS, load, longest_name

#: The start file of a shell -> the line that enables completion.
SHELLS = {
    ".bashrc": "complete -C {program}",
    ".zshrc": "autoload -U +X bashcompinit && bashcompinit; complete -o nospace -C {program}",
}


def complete(line: str, point: str | None) -> int:
    """Print the candidates for the last typed word, one per line."""
    typed = line[: int(point)] if point and point.isdigit() else line
    try:
        words = shlex.split(typed)[1:]
    except ValueError:
        return 0  # an open quote: no candidates
    last = "" if typed.endswith(" ") or not words else words.pop()
    for candidate in _candidates(words, last):
        print(candidate)
    return 0


def _candidates(words: list[str], last: str) -> Iterable[str]:
    name = " ".join(word for word in words if not word.startswith("-"))
    if command := longest_name(name.split(), COMMANDS):
        if not last.startswith("-"):
            return []
        flags = (f"-{flag.name}" for flag in load(command).all_flags)
        return sorted(flag for flag in flags if flag.startswith(last))
    prefix = f"{name} " if name else ""
    # No plugin can add commands to a built-in group.
    others = [] if longest_name(name.split(), GROUPS) else _plugin_commands()
    below = {
        command.removeprefix(prefix).split()[0]
        for command in (*COMMANDS, *others)
        if command.startswith(prefix)
    }
    return sorted(word for word in below if word.startswith(last))


def _plugin_commands() -> Iterable[str]:
    from registry.cli.commands.plugins import cli_commands

    # Silence errors, which the shell would print into the line that the user is typing.
    with redirect_stderr(io.StringIO()):
        return cli_commands()


def install() -> int:
    """Add the completion line to the start files of the user's shells."""
    done = [_edit(file_name, present=True) for file_name in SHELLS]
    if not any(done):
        print("Completion is already installed, or there is no .bashrc or .zshrc.", file=sys.stderr)
    return 0


def uninstall() -> int:
    for file_name in SHELLS:
        _edit(file_name, present=False)
    return 0


def _edit(file_name: str, *, present: bool) -> bool:
    """Add or remove the completion line of a shell. Returns whether the file changed."""
    path = Path.home() / file_name
    if not path.exists():
        return False
    wanted = SHELLS[file_name].format(program=shutil.which(PROGRAM) or PROGRAM) + f" {PROGRAM}"
    lines = path.read_text("utf-8", "surrogateescape").splitlines()
    if present and wanted in lines:
        return False
    kept = [each for each in lines if not each.endswith(f" {PROGRAM}") or "complete" not in each]
    if present:
        kept.append(wanted)
    if kept == lines:
        return False
    path.write_text("".join(f"{line}\n" for line in kept), "utf-8", "surrogateescape")
    print(f"{'Installed into' if present else 'Removed from'} {path}; open a new shell to use it.")
    return True
