"""Reads the fields of Consul's records into our types.

Most fields have the same name as ours in another spelling (`CreateIndex`, `create_index`), so the
type annotations of our records drive the reading. An empty value may be nil or missing.
"""

from collections.abc import Callable
from functools import cache
from math import isfinite
from types import UnionType
from typing import Any, Final, NamedTuple, Union, get_args, get_origin, get_type_hints

import msgspec

from registry.state.backup.consul.stream import BadRecord
from registry.state.bounds import NESTING_MAX
from registry.values.fields.absent_features import DEFAULT_SCOPE
from registry.values.fields.bounds import Unsigned
from registry.values.proxy_settings import Setting
from registry.values.text.times import pack_go_time, unpack_go_time

#: The Unix epoch in Go's time, which counts seconds since the year 1.
_YEAR_1970_S: Final = 62_135_596_800
_YEAR_9999_S: Final = 315_506_361_600

_SCOPES: Final = ("Namespace", "Partition")


class GoTime(NamedTuple):
    ms: int = 0  # since 1970; 0 only if the time is not set
    rest_ns: int = 0  # nanoseconds beyond `ms`
    zone_s: int = 0

    def packed(self) -> bytes | None:
        """Encode the time as Go's `time.Time` does. Return None if the time is not set."""
        seconds, ms = divmod(self.ms, 1000)
        nanoseconds = ms * 10**6 + self.rest_ns
        return pack_go_time(seconds + _YEAR_1970_S, nanoseconds, self.zone_s) if self.ms else None


class Fields:
    """Reads one object of a Consul snapshot field by field, and tracks the unread fields.

    Names may be spelled our way or Consul's. Nested objects share `unknown` and `scopes` with the
    outer object. Methods raise `BadRecord` for invalid data.
    """

    __slots__ = ("_given", "_left", "scopes", "unknown")

    def __init__(self, value: Any, outer: Fields | None = None) -> None:
        self._given: dict[bytes, Any] = {} if value is None else _typed(value, dict, "an object")
        self._left = {name.lower(): each for name, each in self._given.items() if each is not None}
        #: The names of non-empty fields that our record types do not have.
        self.unknown: set[str] = outer.unknown if outer else set()
        #: The namespaces and partitions that the record names. Only Consul Enterprise has any.
        self.scopes: set[str] = outer.scopes if outer else set()

    def peek(self, name: str) -> Any:
        """Return a field's raw value without marking it as read; None if it is missing."""
        return self._left.get(_spelling(name))

    def pop(self, name: str) -> Any:
        """Like `peek`, but also mark the field as read."""
        return self._left.pop(_spelling(name), None)

    def ignore(self, *names: str) -> None:
        for name in names:
            self.pop(name)

    def take(self, name: str, hint: Any) -> Any:
        """Read a field and convert it to the type `hint`."""
        return _reader(hint)(self.pop(name), name, self)

    def unsigned(self, name: str) -> int:
        """A faster `take(name, Unsigned)`, which skips looking up the reader for the type."""
        return _read_unsigned(self.pop(name), name, self)

    def inner(self, name: str) -> Fields:
        return Fields(self.pop(name), self)

    def objects(self, name: str) -> list[Any]:
        """Read a list field, and return its items unconverted."""
        return list(_scalar(list)(self.pop(name), name, self))

    def time(self, name: str) -> GoTime:
        if not (raw := self.take(name, bytes)):
            return GoTime()
        try:
            seconds, nanoseconds, zone_s = unpack_go_time(raw)
        except ValueError as error:
            raise BadRecord(f"{name} is {error}") from None
        if seconds >= _YEAR_9999_S:
            raise BadRecord(f"{name} is out of range")
        if not seconds and not nanoseconds:
            return GoTime()
        time_ms = (seconds - _YEAR_1970_S) * 1000 + nanoseconds // 10**6
        return GoTime(max(1, time_ms), nanoseconds % 10**6, zone_s)

    def build[Struct: msgspec.Struct](self, kind: type[Struct], /, **stated: Any) -> Struct:
        """Build a `kind` from the unread fields. `stated` sets fields directly instead."""
        for name, spelling, read, default in _readers(kind):
            if name in stated:
                continue
            raw = self._left.pop(spelling, None)
            if (raw is None and default is not msgspec.NODEFAULT) or (raw == b"" and default == ""):
                continue
            # Skip values equal to the default: `omit_defaults` would still encode an equal copy.
            if (value := read(raw, name, self)) != default:
                stated[name] = value
        self.finish()
        return kind(**stated)

    def settings(self, table: tuple[Setting, ...]) -> dict[str, Any]:
        """Read all remaining fields as mesh settings, without those that are not set."""
        found = {}
        for field in table:
            if not self._left:
                break
            if (value := self.pop(field.name)) is None:
                continue
            value = self._setting(field, value)
            if value or (field.fields and not field.many) or field.kind == "limit":
                found[field.name] = value
        self.finish()
        return found

    def _setting(self, field: Setting, value: Any) -> Any:
        def one(item: Any) -> Any:
            return Fields(item, self).settings(field.fields) if field.fields else plain(item)

        if field.many == "[":
            return list(map(one, _typed(value, list, field.name)))
        if field.many:
            return {_text(key): one(item) for key, item in _typed(value, dict, field.name).items()}
        return one(value)

    def finish(self) -> None:
        """Record the non-empty fields that were never read.

        Namespaces and partitions go to `scopes`, and the names of other fields to `unknown`.
        """
        left, self._left = self._left, {}
        if not any(left.values()):
            return
        for raw, value in self._given.items():
            if raw.lower() not in left or _is_empty(value):
                continue
            name = _text(raw)
            if name == "EnterpriseMeta":
                Fields(value, self).finish()
            elif name in _SCOPES:
                self.scopes.add(_text(_typed(value, bytes, name)))
            elif not (name.endswith(_SCOPES) and value == DEFAULT_SCOPE.encode()):
                self.unknown.add(name)


@cache
def _spelling(name: str) -> bytes:
    return name.removesuffix("_ns").replace("_", "").lower().encode()


def _typed(value: Any, kind: type, name: str) -> Any:
    if type(value) is not kind:
        raise BadRecord(f"{name} has the wrong type")
    return value


def _text(raw: bytes) -> str:
    """Decode a Go string. Invalid UTF-8 is replaced by U+FFFD, as in Consul's API."""
    return raw.decode("utf-8", "replace")


def _is_empty(value: Any, levels: int = NESTING_MAX) -> bool:
    if levels and isinstance(value, dict):
        return all(_is_empty(each, levels - 1) for each in value.values())
    return not value


def plain(value: Any, levels: int = NESTING_MAX) -> Any:
    """Convert an untyped value to JSON data."""
    if not levels:
        raise BadRecord("a value is nested too deeply")
    if isinstance(value, bytes):
        return _text(value)
    if isinstance(value, list):
        return [plain(each, levels - 1) for each in value]
    if isinstance(value, dict):
        return {_text(key): plain(each, levels - 1) for key, each in value.items()}
    if isinstance(value, float) and isfinite(value):  # Go stores JSON integers as floats
        return int(value) if value.is_integer() and abs(value) < 1 << 63 else value
    if value is None or isinstance(value, int):
        return value
    raise BadRecord("a value is not JSON data")


#: Converts one field. The arguments are its raw value, its name and the enclosing object.
_Read = Callable[[Any, str, Fields], Any]


def _read_text(value: Any, name: str, _: Fields) -> str:
    return "" if value is None else _text(_typed(value, bytes, name))


def _read_unsigned(value: Any, name: str, _: Fields) -> int:
    number: int = 0 if value is None else _typed(value, int, name)
    if number < 0:
        raise BadRecord(f"{name} is negative")
    return number


def _scalar(kind: type) -> _Read:
    return lambda value, name, _: kind() if value is None else _typed(value, kind, name)


_LEAVES: Final[dict[Any, _Read]] = {
    str: _read_text,
    Unsigned: _read_unsigned,
    **{kind: _scalar(kind) for kind in (bytes, int, float, bool)},
}


@cache
def _readers(kind: type[msgspec.Struct]) -> tuple[tuple[str, bytes, _Read, Any], ...]:
    """For each field of `kind`: (name, lower-case lookup key, converter, default value)."""
    hints = get_type_hints(kind, include_extras=True)
    fields = msgspec.structs.fields(kind)
    return tuple(
        (each.name, _spelling(each.name), _reader(hints[each.name]), each.default)
        for each in fields
    )


@cache
def _reader(hint: Any) -> _Read:
    if hint in _LEAVES:
        return _LEAVES[hint]
    if hint is Any:
        return lambda value, name, outer: plain(value)
    origin = get_origin(hint)
    arguments = get_args(hint)
    if origin is None:
        return lambda value, name, outer: Fields(value, outer).build(hint)
    read = _reader(arguments[1] if origin is dict else arguments[0])
    if origin in (Union, UnionType):  # `X | None`
        return lambda value, name, outer: None if value is None else read(value, name, outer)
    if origin is dict:
        return lambda value, name, outer: {
            _text(key): read(item, name, outer)
            for key, item in _scalar(dict)(value, name, outer).items()
        }
    if origin in (list, tuple):
        return lambda value, name, outer: origin(
            read(item, name, outer) for item in _scalar(list)(value, name, outer)
        )
    return read  # the hint is `Annotated[X, ...]`, which is read as X
