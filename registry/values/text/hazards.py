"""Finds text that a parser may accept, although it is not what the author meant.

These checks are for files that are released, written or newly loaded. What is already stored is
read without them. Their messages quote nothing, because a file may hold secrets.
"""

import re
import unicodedata
from collections.abc import Iterable
from typing import Final

from registry.errors import InvalidText
from registry.values.text.file_text import ENCRYPTED_BY_GIT_CRYPT

_CONFLICT: Final = "this is the mark of a merge conflict; resolve the conflict"
_MIXED: Final = "as after PowerShell's > or >>; save the whole file as UTF-8"
_VAULT: Final = "the file is encrypted; run `ansible-vault decrypt` first"
#: How the text of PGP, age and OpenSSL begins. The last is what transcrypt writes.
_ARMOR: Final = r"\A(?:-----BEGIN (?:PGP MESSAGE|AGE ENCRYPTED FILE)-----|U2FsdGVkX1)"
_LFS: Final = "version https://git-lfs.github.com/spec/"

#: What other tools leave in a file. Each pattern begins with a literal, which is quick to find.
_TRACES: Final = (
    (r"\A\0GITCRYPT", ENCRYPTED_BY_GIT_CRYPT),
    (r"\A\$ANSIBLE_VAULT;", _VAULT),
    (_ARMOR, "the file is encrypted; decrypt it first"),
    (rf"\A{re.escape(_LFS)}", "the file is only a pointer of Git LFS; run `git lfs pull` first"),
    (r"\A\{\\rtf1", "the file is rich text (RTF); save it as plain text"),
    *((rf"(?m){it * 7}(?<![^\r\n]{it * 7})(?= |\r|$)", _CONFLICT) for it in ("<", r"\|", ">")),
    (r"\0", f"this line has zero bytes, which mean UTF-16, {_MIXED}"),
    # A line end of UTF-8 inside a file of UTF-16.
    (
        "\u0a0d|[\u0a0a-\u0a7e](?<=[\u2020-\u7e7e].)\\Z",
        f"two encodings meet here, {_MIXED}",
    ),
)

_ZERO_WIDTH: Final = "\xad\u180e\u200b\u200e\u200f\u202a-\u202e\u2060-\u2069\ufeff"
#: Persian and emoji need these characters, but not next to ASCII.
_JOINERS: Final = "\u200c\u200d"
_SPACES: Final = "\xa0\u1680\u2000-\u200a\u202f\u205f\u3000"
_INVISIBLE: Final = re.compile(f"[{_ZERO_WIDTH}{_JOINERS}{_SPACES}]")
_IN_NAME: Final = re.compile(
    f"[{_ZERO_WIDTH}]|(?<![^\0-\x7f])[{_JOINERS}]|[{_JOINERS}](?![^\0-\x7f])"
    f"|^[{_SPACES}]|[{_SPACES}]$"
)


def line_at(text: str, position: int) -> int:
    return text.count("\n", 0, position) + 1


def validate_intact(text: str) -> None:
    """Raise `InvalidText` if the text stands in for the content, or a tool has damaged it."""
    for pattern, reason in _TRACES:
        if found := re.search(pattern, text):
            raise InvalidText(reason, line_at(text, found.start()))


def validate_intact_bytes(data: bytes) -> None:
    """Like `validate_intact`, for a file of any type. Only a whole merge conflict counts."""
    if data.startswith((b"\0GITCRYPT", b"$ANSIBLE_VAULT;", _LFS.encode())):
        validate_intact(data[:100].decode("ascii", "replace"))
    start = re.search(rb"(?m)^<{7} ", data)
    if start and re.search(rb"(?m)^={7}\r?$", data) and b"\n>>>>>>> " in data:
        raise InvalidText(_CONFLICT, data.count(b"\n", 0, start.start()) + 1)


def validate_names(text: str, names: Iterable[str]) -> None:
    """Raise `InvalidText` if one of the names in `text` has a character that nobody sees.

    A name that writes the character as an escape is accepted.
    """
    if text.isascii() or not _INVISIBLE.search(text):
        return
    for name in names:
        if (found := _IN_NAME.search(name)) and (position := text.find(name)) >= 0:
            raise InvalidText(f"a name has {_invisible(found[0])}", line_at(text, position))


def invisible_hint(text: str, line: int) -> str:
    """Return an addition to a syntax error in this line (from 1) about an invisible character.

    The line before counts too, because a parser of YAML fails only in the next line.
    """
    lines = text.split("\n", line)
    for number in range(min(line, len(lines)), max(line - 2, 0), -1):
        if found := _INVISIBLE.search(lines[number - 1]):
            place = "the line" if number == line else f"line {number}"
            return f"; {place} has {_invisible(found[0])}"
    return ""


def _invisible(character: str) -> str:
    name = unicodedata.name(character, "unassigned").lower()
    return f"the invisible character U+{ord(character):04X} ({name}); type it again without it"
