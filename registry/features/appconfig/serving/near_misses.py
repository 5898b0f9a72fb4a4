"""Finds a misspelt parameter in a read of a configuration, such as `profiles` for `profile`.

Ignoring it would serve other values than the program expects. Other unknown parameters are still
ignored, because clients add Consul's parameters, and random ones to get past a cache.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from itertools import islice
from typing import Final

from registry.errors import closest_name

#: Consul's parameters that resemble one of ours.
_CONSULS: Final = frozenset({"filter", "flags", "node-meta"})
#: Names are compared on the event loop. These bound their number and their length.
_NAMES_MAX: Final = 16
_CHARACTERS_MAX: Final = 32
_WORD: Final = re.compile(r"[A-Z]?[a-z]+|[A-Z]+")


def near_miss(names: Iterable[str], known: tuple[str, ...]) -> tuple[str, str] | None:
    """Return the first name that resembles a known name, and that known name."""
    unknown = (it for it in names if it not in known and it not in _CONSULS)
    for name in islice(unknown, _NAMES_MAX):
        if len(name) <= _CHARACTERS_MAX and (meant := _meant(name, known)):
            return name, meant
    return None


@lru_cache(256)
def _meant(name: str, known: tuple[str, ...]) -> str:
    """Compare the name, and its words as in `instance_id`, with names of the same first letter."""
    words = [each.lower() for each in _WORD.findall(name)]
    for word in "".join(words), *words:
        if meant := closest_name(word, (each for each in known if each[0] == word[:1])):
            return meant
    return next((each for each in known if name.lower() in (f"{each}name", f"{each}id")), "")
