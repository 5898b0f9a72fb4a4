"""Formats names and lists of errors in messages, in the style of Consul's API."""

from collections.abc import Sequence
from typing import Final

from registry.characters import first_newer, is_printable

_ESCAPES: Final = {
    '"': '\\"',
    "\\": "\\\\",
    "\a": "\\a",
    "\b": "\\b",
    "\f": "\\f",
    "\n": "\\n",
    "\r": "\\r",
    "\t": "\\t",
    "\v": "\\v",
}


def quote(text: str | bytes) -> str:
    """The text in double quotes. Escapes unprintable characters and bytes that are not UTF-8.

    It also escapes characters newer than Unicode 14, to give one result at each feature level.
    """
    if isinstance(text, bytes):
        text = text.decode("utf-8", "surrogateescape")
    return '"' + text.translate({ord(char): _escaped(char) for char in set(text)}) + '"'


def listed(reasons: Sequence[str]) -> str:
    """One or more errors as one text with a line for each."""
    head = "1 error" if len(reasons) == 1 else f"{len(reasons)} errors"
    return f"{head} occurred:\n" + "".join(f"\t* {reason}\n" for reason in reasons) + "\n"


def first_few(names: Sequence[str], most: int) -> str:
    """Join the first `most` names, as in "a, b and 3 more"."""
    rest = len(names) - most
    return ", ".join(names[:most]) + (f" and {rest} more" if rest > 0 else "")


def _escaped(char: str) -> str:
    if char in _ESCAPES:
        return _ESCAPES[char]
    if not first_newer(char) and is_printable(char):
        return char
    code = ord(char)
    if 0xDC80 <= code <= 0xDCFF:  # a byte that is not UTF-8
        return f"\\x{code - 0xDC00:02x}"
    if code < 0x80:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code <= 0xFFFF else f"\\U{code:08x}"
