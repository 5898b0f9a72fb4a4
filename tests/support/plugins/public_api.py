"""The table of public modules in the guide for plugin authors, which is their only list."""

from __future__ import annotations

import re
from typing import NamedTuple

from tools.docs.manual import DOCS
from tools.docs.terminal import section


class PublicModule(NamedTuple):
    name: str  # may end in ".*", for all modules of a package
    names: frozenset[str] | None  # None: all without an underscore
    is_recorded: bool


def public_modules() -> list[PublicModule]:
    text = section(DOCS / "plugins.md", "The public API")
    rows = (line.split(" | ") for line in text.splitlines() if line.startswith("| `"))
    return [
        PublicModule(
            module.strip("| `"),
            None if names == "all" else frozenset(re.findall(r"`(\w+)`", names)),
            {"yes": True, "no": False}[recorded],
        )
        for module, names, recorded, _ in rows
    ]
