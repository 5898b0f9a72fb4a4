"""Folds and classifies characters in the same way on every version of Python.

Each Python has its own version of Unicode, so `str.lower`, `str.isprintable`, `repr` and `\\w` give
other results on 3.14 than on 3.11. Servers must not, so the replicated state and its readers use
the functions of this package instead. They follow Unicode 14 (`table.py`), and never change. A
character that is newer than Unicode 14 counts as a printable letter without a case, so that no
text is refused which some Python has accepted.

Log entries below feature level 4 were applied with Python's own tables, and keep that meaning. So
if the two disagree about a text, a function asks the current `Chooser` which result to return.
`registry/state/DESIGN.md` explains the upgrade.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache, cached_property, lru_cache
from typing import Final, Literal

from registry.characters import table

#: What Python and the table disagree about: the case of a letter, or the class of a character.
Question = Literal["case", "class"]

#: Returns True if Python's answer counts, and False if the table's answer counts.
Chooser = Callable[[Question], bool]

#: The chooser for the log entry that this thread applies. None outside of `apply`.
ENTRY_CHOOSER: Final[ContextVar[Chooser | None]] = ContextVar("entry_chooser", default=None)

#: The choosers of the servers in this process. Only tests run more than one server.
_server_choosers: Final[list[Chooser]] = []

#: White space, as the argument of `str.strip`.
SPACES: Final = (
    "\t\n\v\f\r\x1c\x1d\x1e\x1f \x85\xa0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007"
    "\u2008\u2009\u200a\u2028\u2029\u202f\u205f\u3000"
)

_SIGMA: Final = "\u03a3"
_FINAL_SIGMA: Final = "\u03c2"
_LAST: Final = 0x10FFFF
_CACHED_LENGTH_MAX: Final = 512

#: The capitals that Unicode 15 to 17 have added, in UTF-8.
_NEWER_CAPITAL: Final = re.compile(
    rb"\xe1\xb2\x89|\xea\x9f[\x8b\x8c\x8e\x92\x94\x9a\x9c]|\xf0\x90\xb5[\x90-\xa5]"
    rb"|\xf0\x96\xba[\xa0-\xb8]"
)
#: Older characters after which a sigma is final in only some versions of Unicode.
_CHANGED_BEFORE_SIGMA: Final = "\u0295\U0001171e"

_Ranges = list[tuple[int, int]]


# Whose tables count


@contextmanager
def folding_for(server: Chooser) -> Iterator[None]:
    """In this block, the whole process folds names as the server's stored keys are folded."""
    _server_choosers.append(server)
    try:
        yield
    finally:
        _server_choosers.remove(server)


@contextmanager
def using(source: Literal["python", "table"]) -> Iterator[None]:
    """In this block, the current task or thread uses the tables of `source`."""
    token = ENTRY_CHOOSER.set(lambda question: source == "python")
    try:
        yield
    finally:
        ENTRY_CHOOSER.reset(token)


def _follows_python(question: Question) -> bool:
    """Whether Python's tables count here. The first question about a case reads many rows."""
    if chooser := ENTRY_CHOOSER.get():
        return chooser(question)
    return question == "case" and any(each(question) for each in tuple(_server_choosers))


# Case


def fold(text: str) -> str:
    """Return the text in lower case. Names and ids are compared and stored as keys in this form."""
    if text.isascii():
        return text.lower()
    lower = _lower if len(text) <= _CACHED_LENGTH_MAX else _lower.__wrapped__
    return _chosen_case(lower(text), text.lower())


@lru_cache(maxsize=1024)  # the table is ten times slower than Python, and names recur
def _lower(text: str) -> str:
    marked = _final_sigma().sub(rf"\1{_FINAL_SIGMA}", text) if _SIGMA in text else text
    return marked.translate(_mapping(table.LOWER))


def upper(text: str) -> str:
    """Return the text in upper case."""
    if text.isascii():
        return text.upper()
    return _chosen_case(text.translate(_mapping(table.UPPER)), text.upper())


def _chosen_case(by_table: str, by_python: str) -> str:
    return by_python if by_python != by_table and _follows_python("case") else by_table


def may_fold_differently(encoded: bytes) -> bool:
    """Whether some Python from 3.11 to 3.15 may fold a text in this UTF-8 unlike the table.

    The bytes may also contain binary data, as a stored row does.
    """
    if _NEWER_CAPITAL.search(encoded):
        return True
    if _SIGMA.encode() not in encoded:
        return False
    text = encoded.decode(errors="ignore")
    return bool(first_newer(text)) or any(each in text for each in _CHANGED_BEFORE_SIGMA)


# Classes


def first_newer(text: str) -> str:
    """Return the first character that is newer than Unicode 14, or ""."""
    found = None if text.isascii() else _outside(_complement_of(table.NEWER)).search(text)
    return found[0] if found else ""


def is_printable(text: str) -> bool:
    """Whether the text has no control character, and no white space other than " "."""
    if text.isascii() or (_follows_python("class") and first_newer(text)):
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


#: Before 3.11.5, Python matches `(?:…)*+` wrongly if a repetition fails after its first character.
_HAS_POSSESSIVE_FAULT: Final = re.sub(r"\A(?:a(?!b))*+", "", "ab") != "ab"

_PATTERN_PART: Final = re.compile(r"\\.|\[\^?\]?|\]", re.DOTALL)


def is_matched_by_python(text: str) -> bool:
    """Whether a `TextPattern` may match this text unlike the table, because an old entry has it."""
    if _HAS_POSSESSIVE_FAULT:
        return _follows_python("class")
    return not text.isascii() and _follows_python("class") and bool(first_newer(text))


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
        if is_matched_by_python(text):
            return re.compile(self._pattern.replace("(?>", "(?:"), self._flags)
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
