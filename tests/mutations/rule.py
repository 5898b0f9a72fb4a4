"""The form of a row in the table of mutations."""

from typing import Any, NamedTuple


class Seed(NamedTuple):
    """A run of the simulator. If it passes, the first 2,000 seeds are tried with its options."""

    number: int
    options: str


class Rule(NamedTuple):
    """What goes wrong without the rule, and the edits that leave it out: a function, a snippet that
    occurs in its source exactly once, and the replacement."""

    damage: str
    edits: list[tuple[Any, str, str]]
    catcher: Seed | str  # a text is the id of a test below tests/unit
