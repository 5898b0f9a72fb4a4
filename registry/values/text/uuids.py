"""Validates UUIDs. The error texts are part of the API.

Node ids must have the usual form. For session ids, only the length and the hex digits are checked;
dashes may be anywhere.
"""

import re
from typing import Final

from registry.characters import is_printable

_CHARACTERS: Final = 36
_HYPHENS_MAX: Final = 4
_HYPHENS_AT: Final = (8, 13, 18, 23)
_HEX_DIGITS: Final = frozenset(b"0123456789abcdefABCDEF")
_USUAL: Final = re.compile("-".join(f"[0-9a-fA-F]{{{digits}}}" for digits in (8, 4, 4, 4, 12)))


def strict_uuid_error(text: str) -> str | None:
    """The error if the text is not a UUID with its dashes in the usual places, or None."""
    if _USUAL.fullmatch(text):
        return None
    spelt = _bytes(text)
    if len(spelt) != _CHARACTERS:
        return "uuid string is wrong length"
    if any(spelt[at] != ord("-") for at in _HYPHENS_AT):
        return "uuid is improperly formatted"
    return _hex_error(bytes(byte for at, byte in enumerate(spelt) if at not in _HYPHENS_AT))


def loose_uuid_error(text: str) -> str | None:
    """The error if the text cannot be looked up as a UUID, or None."""
    if _USUAL.fullmatch(text):
        return None
    spelt = _bytes(text)
    if len(spelt) != _CHARACTERS:
        return "UUID must be 36 characters"
    hyphens = spelt.count(b"-")
    if hyphens > _HYPHENS_MAX:
        return f'UUID should have maximum of 4 "-"; got {hyphens}'
    digits = spelt.replace(b"-", b"")
    if len(digits) % 2:
        return "UUID (without hyphens) must be even length"
    error = _hex_error(digits)
    return f"Invalid UUID: {error}" if error else None


def _bytes(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def _hex_error(digits: bytes) -> str | None:
    for byte in digits:
        if byte not in _HEX_DIGITS:
            rendered = f" '{chr(byte)}'" if is_printable(chr(byte)) else ""
            return f"encoding/hex: invalid byte: U+{byte:04X}{rendered}"
    return None
