"""Variants of commands with characters that are newer than Unicode 14.

The variants are generated from the types, so they cover each text of each command.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from itertools import product
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from registry.state.base import Command
from support.inputs import random_commands

#: A capital of Unicode 16, and its small letter, which is much older.
CAPITAL: Final = "\ua7cb"
SMALL: Final = "\u0264"
#: A Chinese character of Unicode 15.
HAN: Final = "\U00031350"
#: Also a digit and an emoji of Unicode 15, and a sigma that is final only before Unicode 16.
NEW_TEXTS: Final = (CAPITAL, HAN, "\U00011f50\U0001fae8", "a\U0001171e\u03a3")


def with_new_names(value: Any) -> Any:
    """Return a copy in which the names of the random commands end in new characters."""
    names = random_commands.NODES + random_commands.SERVICE_IDS + random_commands.CHECK_IDS
    if isinstance(value, str):
        return value + CAPITAL + HAN if value in (*names, "db", "gateway", "we") else value
    if isinstance(value, tuple):
        return tuple(map(with_new_names, value))
    if isinstance(value, msgspec.Struct):
        fields = value.__struct_fields__
        return replace(value, **{each: with_new_names(getattr(value, each)) for each in fields})
    return value


def texts_in(value: Any, path: str = "") -> Iterator[tuple[str, str, Callable[[str], Any]]]:
    """Yield the path of each text in `value`, the text, and a function that replaces it."""
    if isinstance(value, str):
        yield path, value, str
    for name, part, put in _parts_of(value):
        for inner, text, change in texts_in(part, f"{path}/{name}"):
            yield inner, text, partial(_put_changed, put, change)


def _put_changed(put: Callable[[Any], Any], change: Callable[[str], Any], new: str) -> Any:
    return put(change(new))


def _parts_of(value: Any) -> Iterator[tuple[str, Any, Callable[[Any], Any]]]:
    if isinstance(value, msgspec.Struct):
        for name in value.__struct_fields__:
            put = partial(lambda name, new: replace(value, **{name: new}), name)
            yield f"{type(value).__name__}.{name}", getattr(value, name), put
    elif isinstance(value, (tuple, list)):
        for at, part in enumerate(value):
            yield "", part, partial(lambda at, new: (*value[:at], new, *value[at + 1 :]), at)
    elif isinstance(value, dict):
        for key, part in value.items():
            yield "key", key, partial(lambda part, new: value | {new: part}, part)
            yield key, part, partial(lambda key, new: value | {key: new}, key)


def variants(command: Command, seen: Counter[str]) -> Iterator[Command]:
    """Yield the command with new characters after one word of one text, for each word and text.

    `seen` counts the texts of earlier commands. Only the first few of a kind get variants.
    """
    for path, text, change in texts_in(command):
        words = [each.end() for each in re.finditer(r"\w+", text)] or [0]
        seen[kind := f"{path} {len(words)}"] += 1
        if seen[kind] <= 2:
            for at, new in product(words, NEW_TEXTS):
                yield change(text[:at] + new + text[at:]).stamped(command.now_ms)
