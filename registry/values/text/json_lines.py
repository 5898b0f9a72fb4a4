"""Finds the lines of keys in valid JSON. Values that nobody asks about are skipped in C."""

import json
import re
from typing import Final

_DECODER: Final = json.JSONDecoder(parse_int=str)  # `int` may refuse a long number
_BETWEEN: Final = re.compile(r"[ \t\r\n,:]*+")
_STEP: Final = re.compile(r"[.\[]")


class JsonLines:
    """The lines of one text, by paths in lower case such as "services[1].port"."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._lines: dict[str, int] = {}
        #: The position and line of each object and list whose members are not in `_lines` yet.
        self._unread: dict[str, tuple[int, int]] = {}
        start = self._skip(0)
        self._read("", start, text.count("\n", 0, start) + 1)

    def get(self, path: str) -> int | None:
        """Return the line (from 1) of a key or element, or None if the text does not have it."""
        for step in _STEP.finditer(path):
            if place := self._unread.get(above := path[: step.start()]):
                self._read(above, *place)
                self._unread.pop(above, None)  # only now, because another thread may ask too
        return self._lines.get(path)

    def _read(self, path: str, start: int, line: int) -> None:
        text = self._text
        counted = start
        at = self._skip(start + 1)
        index = 0
        while text[at] not in "]}":
            line += text.count("\n", counted, at)
            counted = at
            member = f"{path}[{index}]"
            if text[start] == "{":
                name, at = _DECODER.raw_decode(text, at)
                member = f"{path}.{str(name).casefold()}" if path else str(name).casefold()
                at = self._skip(at)
            self._lines[member] = line  # as with values, the last of a repeated name counts
            if text[at] in "[{":
                self._unread[member] = at, line + text.count("\n", counted, at)
            at = self._skip(_DECODER.raw_decode(text, at)[1])
            index += 1

    def _skip(self, at: int) -> int:
        found = _BETWEEN.match(self._text, at)
        assert found is not None, "it matches the empty text too"
        return found.end()
