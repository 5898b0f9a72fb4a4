"""The fields of a log record, which come from its arguments and never from its finished message.

The format string names the fields, as in `logger.info("Synced service: service=%s", name)`. Only
our code writes format strings, so no value can add a field or replace another. Fields that are
chosen elsewhere are one argument, `LogFields`. A record without arguments has no fields, because
its text may come from an f-string.
"""

import logging
import re
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import NamedTuple, override

#: In a format string: `key=value`, or a lone `%s`, which may stand for `LogFields`.
_FIELD = re.compile(
    r"""(?<![^:\s])((?:[\w.-]++|%s)=(?:"[^"]*+"|\[[^\[\]]*+\]|[^\s",;]*+(?<!=%))|%s)(?![^\s,;])"""
)
#: Each match takes one argument: a placeholder, or `*` as its width.
_PLACEHOLDER = re.compile(r"%|(?<=[%.-])\*")


class Quoted(str):
    """A value of `LogFields` that the text format writes as `%r` does, so on one line."""

    __slots__ = ()


class LogFields(dict[str, object]):
    """Fields as one argument of a log call, for a lone `%s`."""

    @override
    def __str__(self) -> str:
        return " ".join(
            f"{key}={value!r}" if isinstance(value, Quoted) else f"{key}={_as_text(str(value))}"
            for key, value in self.items()
        )


class LogLine(NamedTuple):
    #: The message with its fields, for the text format.
    text: str
    #: The message without the fields at its end.
    message: str
    fields: dict[str, str]


def log_line(record: logging.LogRecord) -> LogLine:
    """Return the parts of a record. Raises like `record.getMessage` if its arguments do not fit."""
    text = record.getMessage()
    if not record.args:
        return LogLine(text, text, {})
    arguments = _Arguments(record.args)
    text = message = ""
    fields: dict[str, str] = {}
    for number, part in enumerate(_FIELD.split(str(record.msg))):
        filled, own = arguments.field(part) if number % 2 else (arguments.fill(part), {})
        text += filled
        fields |= own
        if filled.strip() and not own:
            message = text
    return LogLine(text, message.rstrip(": ") if fields else text, fields)


class _Arguments:
    """Fills the parts of one format string, from left to right."""

    def __init__(self, given: tuple[object, ...] | Mapping[str, object]) -> None:
        # `logging` unwraps a single argument that is a mapping.
        self._by_name = given if isinstance(given, Mapping) else None
        self._rest: Iterator[object] = iter((given,) if isinstance(given, Mapping) else given)

    def fill(self, part: str) -> str:
        if self._by_name is not None and "%(" in part:
            return part % self._by_name
        count = len(_PLACEHOLDER.findall(part.replace("%%", "")))
        return part % tuple(islice(self._rest, count))

    def field(self, part: str) -> tuple[str, dict[str, str]]:
        """Return the text of a part that `_FIELD` has matched, and its fields."""
        if part == "%s":
            argument = next(self._rest)
            pairs = argument.items() if isinstance(argument, LogFields) else ()
            return str(argument), {key: str(value) for key, value in pairs}
        key, _, form = part.partition("=")
        key = self.fill(key)
        if form == "%r":
            argument = next(self._rest)
            return f"{key}={argument!r}", {key: str(argument)}
        value = self.fill(form.strip('"'))
        return f"{key}={_quoted(value) if form.startswith('"') else _as_text(value)}", {key: value}


def _as_text(value: str) -> str:
    """Quote a value that a reader of the text format could take for several fields."""
    return _quoted(value) if "=" in value and len(value.split()) > 1 else value


def _quoted(value: str) -> str:
    return '"' + value.replace("\\", "\\\\").replace('"', '\\"') + '"'
