"""Fills in `${name}` and `${name:default}`, using only the application's own values.

A placeholder stays if it has neither a value nor a default, or if its value leads back to it.
"""

import re
from collections.abc import Mapping
from typing import Any, Final

from registry.errors import InvalidInput

#: Limits the expanded text, since a few lines that refer to each other can expand to gigabytes.
CHARACTERS_MAX: Final = 16 << 20
DEPTH_MAX: Final = 64
#: Each brace counts as this many characters towards `CHARACTERS_MAX`, so that the limit also bounds
#: CPU time.
_BRACE_CHARACTERS: Final = 64

_BRACE: Final = re.compile(r"\$?\{|\}")
_ESCAPED: Final = re.compile(r"\\{1,2}\$\{")
_MASKED: Final = "$_{"


class Placeholders:
    """Fills in the placeholders of one answer."""

    def __init__(self, values: Mapping[str, Any]) -> None:
        self._values = values
        self._characters = 0

    def filled(self, text: str) -> str:
        r"""Fill in placeholders; `\${` gives a literal `${`. Raises `InvalidInput` at a limit."""
        return self._filled(_ESCAPED.sub(_MASKED, text), ()).replace(_MASKED, "${")

    def _filled(self, text: str, outer: tuple[str, ...]) -> str:
        self._spend(len(text) + _BRACE_CHARACTERS * (text.count("{") + text.count("}")), outer)
        parts: list[str] = []
        at = 0
        for start, end in _outermost(text):
            parts += text[at:start], self._value(text[start + 2 : end - 1], outer)
            at = end
        return "".join(parts) + text[at:]

    def _value(self, inner: str, outer: tuple[str, ...]) -> str:
        inner = self._filled(inner, (*outer, ""))
        name, has_default, default = inner.partition(":")
        value = self._values.get(name := name.strip())
        if value is None or name in outer:
            return default if has_default and value is None else f"${{{inner}}}"
        return self._filled(text_of(value), (*outer, name))

    def _spend(self, characters: int, outer: tuple[str, ...]) -> None:
        self._characters += characters
        if self._characters > CHARACTERS_MAX or len(outer) > DEPTH_MAX:
            remedy = "simplify them, or add ?resolvePlaceholders=false"
            raise InvalidInput(f"the placeholders are too large or nested too deeply: {remedy}")


def text_of(value: Any) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _outermost(text: str) -> list[tuple[int, int]]:
    """The start and the end of each placeholder that is not within another."""
    opened: list[re.Match[str]] = []
    found: list[tuple[int, int]] = []
    for brace in _BRACE.finditer(text):
        if brace[0] != "}":
            opened.append(brace)
        elif opened and (first := opened.pop())[0] == "${":
            while found and found[-1][0] > first.start():
                found.pop()
            found.append((first.start(), brace.end()))
    return found
