"""Folds and classifies characters in the same way on every version of Python.

Each Python has its own version of Unicode, so `str.lower`, `str.isprintable`, `repr` and `\\w` give
other results on 3.14 than on 3.11. Servers must not, so the replicated state and its readers use
the functions of this package instead. They follow Unicode 14 (`table.py`), and never change. A
character that is newer than Unicode 14 counts as a printable letter without a case, so that no
text is refused which some Python has accepted.
"""

import re
from functools import cache, cached_property, lru_cache
from typing import Final

from registry.characters import table

#: White space, as the argument of `str.strip`.
SPACES: Final = (
    "\t\n\v\f\r\x1c\x1d\x1e\x1f \x85\xa0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007"
    "\u2008\u2009\u200a\u2028\u2029\u202f\u205f\u3000"
)

_SIGMA: Final = "\u03a3"
_FINAL_SIGMA: Final = "\u03c2"
_LAST: Final = 0x10FFFF
_CACHED_LENGTH_MAX: Final = 512

_Ranges = list[tuple[int, int]]


# Case


def fold(text: str) -> str:
    """Return the text in lower case. Names and ids are compared and stored as keys in this form."""
    if text.isascii():
        return text.lower()
    lower = _lower if len(text) <= _CACHED_LENGTH_MAX else _lower.__wrapped__
    return lower(text)


@lru_cache(maxsize=1024)  # the table is ten times slower than Python, and names recur
def _lower(text: str) -> str:
    marked = _final_sigma().sub(rf"\1{_FINAL_SIGMA}", text) if _SIGMA in text else text
    return marked.translate(_mapping(table.LOWER))


def upper(text: str) -> str:
    """Return the text in upper case."""
    if text.isascii():
        return text.upper()
    return text.translate(_mapping(table.UPPER))


# Classes


def first_newer(text: str) -> str:
    """Return the first character that is newer than Unicode 14, or ""."""
    found = None if text.isascii() else _outside(_complement_of(table.NEWER)).search(text)
    return found[0] if found else ""


def is_printable(text: str) -> bool:
    """Whether the text has no control character, and no white space other than " "."""
    if text.isascii():
        return text.isprintable()
    return not _outside(_complement_of(table.UNPRINTABLE)).search(text)


def as_text(value: object) -> str:
    """Like `str`, for decoded data. `str` shows the texts in a list by Python's own tables."""
    if isinstance(value, list):
        return f"[{', '.join(map(_shown, value))}]"
    if isinstance(value, dict):
        return "{" + ", ".join(f"{_shown(key)}: {_shown(it)}" for key, it in value.items()) + "}"
    return str(value)


def _shown(value: object) -> str:
    if isinstance(value, (list, dict)):
        return as_text(value)
    return literal(value) if isinstance(value, str) else ascii(value)


def literal(text: str) -> str:
    """Like `repr`: return the text in quotes, with escapes for unprintable characters."""

    def unescaped(escape: re.Match[str]) -> str:
        char = chr(int(escape[1][1:], 16)) if escape[1] else "\0"
        return char if is_printable(char) else escape[0]

    return re.sub(r"\\(?:(x..|u....|U........)|.)", unescaped, ascii(text))


_PATTERN_PART: Final = re.compile(r"\\.|\[\^?\]?|\]", re.DOTALL)


class TextPattern:
    """A regular expression whose `\\w`, `\\d`, `\\s` and their negations follow the table.

    It must not use `\\b` or `re.IGNORECASE`. Write a possessive group as `(?>…)*+`, which all
    versions of Python match alike.
    """

    def __init__(self, pattern: str, flags: int = 0) -> None:
        self._pattern = pattern
        self._flags = flags
        self._for_ascii = re.compile(pattern, flags)

    def for_text(self, text: str) -> re.Pattern[str]:
        """Return the compiled pattern to use for this text, or for a part of it."""
        return self._for_ascii if text.isascii() else self._by_table

    @cached_property
    def _by_table(self) -> re.Pattern[str]:
        spaces = " ".join(f"{ord(each):X}" for each in SPACES)
        classes = {
            r"\w": _complement_of(table.NOT_WORD),
            r"\W": _class_of(table.NOT_WORD),
            r"\d": _class_of(table.DIGITS),
            r"\D": _complement_of(table.DIGITS),
            r"\s": _class_of(spaces),
            r"\S": _complement_of(spaces),
        }
        is_in_brackets = False

        def expanded(part: re.Match[str]) -> str:
            nonlocal is_in_brackets
            if part[0][0] != "\\":
                is_in_brackets = part[0] != "]"
            elif members := classes.get(part[0]):
                return members if is_in_brackets else f"[{members}]"
            return part[0]

        return re.compile(_PATTERN_PART.sub(expanded, self._pattern), self._flags)


# Reading the table. Each part is read at its first use, because most processes see only ASCII.


def _range_of(word: str) -> tuple[int, int]:
    first, _, last = word.partition("-")
    return int(first, 16), int(last or first, 16)


def _members(ranges: _Ranges) -> str:
    return "".join(rf"\U{first:08x}-\U{last:08x}" for first, last in ranges if first <= last)


def _class_of(listed: str) -> str:
    """Return the listed characters as the inside of a regular expression's brackets."""
    return _members([*map(_range_of, listed.split())])


@cache
def _complement_of(listed: str) -> str:
    """Like `_class_of`, for all characters that are not listed."""
    ranges = sorted(map(_range_of, listed.split()))
    starts = [0, *(last + 1 for _, last in ranges)]
    ends = [*(first - 1 for first, _ in ranges), _LAST]
    return _members([*zip(starts, ends, strict=True)])


@cache
def _outside(members: str) -> re.Pattern[str]:
    # `re` finds a member of a class at once, but tries hundreds of ranges for any other character.
    # So the class has the usual characters, and is negated.
    return re.compile(f"[^{members}]")


@cache
def _final_sigma() -> re.Pattern[str]:
    cased = f"[{_class_of(table.CASED)}]"
    skipped = f"[{_class_of(table.CASE_IGNORABLE)}]*+"
    return re.compile(f"({cased}{skipped}){_SIGMA}(?!{skipped}{cased})")


@cache
def _mapping(listed: str) -> dict[int, str]:
    mapping = {}
    for word in listed.split():
        source, _, target = word.partition(":")
        span, _, step = source.partition("/")
        first, last = _range_of(span)
        for code in range(first, last + 1, int(step or 1)):
            mapping[code] = "".join(chr(int(each, 16) + code - first) for each in target.split("+"))
    return mapping
