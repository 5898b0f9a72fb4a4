"""Transcripts: tests written as a file of commands and their expected output.

    # What this shows.
    command argument argument
    command
    ----
    expected output

    command
    ----

A block has commands, `----`, and the output up to the next empty line. With rewriting enabled, the
actual output replaces the expected one in the file; review it before you commit it.
"""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

_SEPARATOR = "----"


@dataclass(slots=True)
class Block:
    """The comment and command lines of a block, and its expected output."""

    lines: list[str]
    expected: list[str]

    @property
    def commands(self) -> list[list[str]]:
        return [line.split() for line in self.lines if line and not line.startswith("#")]


def parse(text: str) -> list[Block]:
    """Return the blocks of a transcript. Comments before a block belong to it."""
    blocks: list[Block] = []
    lines: list[str] = []
    expected: list[str] | None = None
    for line in [*text.splitlines(), ""]:
        if expected is None and line == _SEPARATOR:
            expected = []
        elif expected is None:
            lines.append(line)
        elif line:
            expected.append(line)
        else:
            blocks.append(Block(lines, expected))
            lines = []
            expected = None
    if any(lines):
        raise ValueError(f"the transcript ends in commands without {_SEPARATOR}: {lines}")
    return blocks


def play(path: Path, run: Callable[[list[str]], list[str]], *, rewrite: bool) -> None:
    """Run each command of the transcript at `path`; `run` returns its output lines.

    Raises `AssertionError` at the first block whose output differs. With `rewrite`, writes the
    actual output to the file instead.
    """
    written = []
    for block in parse(path.read_text()):
        actual = [line for command in block.commands for line in run(command)] or ["ok"]
        written.append("\n".join([*block.lines, _SEPARATOR, *actual, ""]))
        if not rewrite:
            what = "; ".join(" ".join(command) for command in block.commands)
            assert actual == block.expected, (
                f"{path.name}: {what}\nexpected:\n"
                + "\n".join(block.expected)
                + "\nactual:\n"
                + "\n".join(actual)
            )
    if rewrite:
        path.write_text("\n".join(written))
