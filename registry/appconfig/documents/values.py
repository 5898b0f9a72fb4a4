"""The values of a configuration: None, bool, int, str, list, dict, and the types below.

There is no float, because it would turn `1.10` into `1.1`. A value is never changed in place. The
classes are neither structs nor dataclasses, so that msgspec passes them to our hooks.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final, Literal

import msgspec

from registry.enums import OpenEnum
from registry.errors import InvalidInput

#: How a file is read. A manifest can also say "whole" or "schema", which have no values.
FileFormat = OpenEnum[
    Literal["", "yaml", "json", "toml", "properties", "env", "ini", "whole", "schema"]
]

#: Whose rules apply to a file; "" for the plain rules of its format.
Dialect = OpenEnum[Literal["", "spring", "dotnet", "helm", "dynaconf", "rails", "yaml-1.1"]]

#: The dialects whose own parsers accept a repeated name, and take its last value.
ALLOW_REPEATS: Final = ("helm", "rails", "yaml-1.1")

HIDDEN: Final = "<hidden>"
COST_OF_WHOLE: Final = (
    "`format: whole` takes a file out of the settings of every application: it is not validated or "
    "merged, gets no overrides or secrets, and any edit of it counts as a change"
)
SERVE_WHOLE: Final = (
    f"To serve the file as it is, make it a whole file in the manifest. {COST_OF_WHOLE}"
)
#: The deepest nesting. Parsers and writers are recursive, both here and in applications.
DEPTH_MAX: Final = 64
#: The size limit of an encoded document or a written result. Both leave the sandbox, so the
#: sandbox's memory limit does not cover them.
BYTES_MAX: Final = 16 << 20
#: The most values in one file, with each alias counted as a copy, and the most lines. All files
#: of a release are parsed in one job of the sandbox, so one file must not use up its limits.
VALUES_MAX: Final = 200_000
TOO_MANY_VALUES: Final = f"it has over {VALUES_MAX} values or lines: divide it, or ignore it"
TOO_MANY_BYTES: Final = f"its values take more than {BYTES_MAX >> 20} MiB"


class Unwritable(InvalidInput):
    """The configuration cannot be expressed in the requested format."""


class Untyped(str):
    """Text from a format without types. It may stand for a number or a boolean."""

    __slots__ = ()


class TypedKey(str):
    """A key of YAML that is a number or a boolean, and so is written without quotes."""

    __slots__ = ()


class Scalar:
    """A number, boolean or date that remembers how it was written, such as `1.10` or `0x1F`.

    `text` is that spelling. `canonical` is valid TOML, and valid JSON if JSON has the type.
    """

    __slots__ = ("canonical", "kind", "text")

    def __init__(
        self, kind: Literal["int", "float", "bool", "nonfinite", "date"], text: str, canonical: str
    ) -> None:
        self.kind = kind
        self.text = text
        self.canonical = canonical


class Tagged:
    """A value with an application's YAML tag, such as `!env`. Other formats omit the tag."""

    __slots__ = ("tag", "value")

    def __init__(self, tag: str, value: Any) -> None:
        self.tag = tag
        self.value = value


class Secret:
    """The value of a secret override."""

    def __init__(self, *, value: Any, is_revealed: bool, id: str) -> None:
        self.value = value if is_revealed else HIDDEN
        self.is_revealed = is_revealed
        self.id = id  # hashed in place of the value when a digest is computed


def integer(text: str, value: int) -> int | Scalar:
    is_plain = text == str(value) and -(1 << 63) <= value < 1 << 63
    return value if is_plain else Scalar("int", text, str(value))


def decimal(text: str) -> Scalar:
    """A float from its text in YAML, TOML or JSON."""
    sign = "-" if text[0] == "-" else ""
    digits = text.lstrip("+-").replace("_", "")
    if (word := digits.lstrip(".")[:3].lower()) in ("inf", "nan"):
        return Scalar("nonfinite", text, sign + word if word == "inf" else word)
    mantissa = digits.lower().partition("e")[0]
    exponent = digits[len(mantissa) :]
    whole, _, fraction = mantissa.partition(".")
    fraction = f".{fraction or 0}" if fraction or not exponent else ""
    return Scalar("float", text, f"{sign}{whole.lstrip('0') or 0}{fraction}{exponent}")


def mapped(value: Any, change: Callable[[Any], Any]) -> Any:
    """Return a deep copy of `value`, with `change` applied to each leaf."""
    if isinstance(value, dict):
        return {key: mapped(each, change) for key, each in value.items()}
    if isinstance(value, list):
        return [mapped(each, change) for each in value]
    return change(value)


def secrets_in(value: Any) -> Iterator[Secret]:
    if isinstance(value, Secret):
        yield value
    elif isinstance(value, (dict, list)):
        for each in value.values() if isinstance(value, dict) else value:
            yield from secrets_in(each)


def bare(value: Any) -> Any:
    """Unwrap a `Tagged` or a `Secret`. Any other value is returned unchanged."""
    return value.value if isinstance(value, (Tagged, Secret)) else value


def for_json(value: Any) -> Any:
    """The `enc_hook` for JSON. Scalars that JSON lacks become text."""
    if isinstance(value, Scalar):
        return value.text if value.kind in ("nonfinite", "date") else msgspec.Raw(value.canonical)
    return str(value) if isinstance(value, str) else value.value


def json_of(value: Any, hook: Callable[[Any], Any] = for_json) -> bytes:
    return msgspec.json.encode(value, enc_hook=hook)


def text_of(value: Any) -> str:
    """Convert a value to text for an untyped format. Null is "", lists and mappings are JSON."""
    value = bare(value)
    if isinstance(value, str):
        return str(value)
    if isinstance(value, Scalar):
        return value.text
    return "" if value is None else json_of(value).decode()


# The stored form is MessagePack with three extension types. Never change the format, because stored
# releases use it.

_SCALAR = 1
_TAGGED = 2
_TYPED_KEY = 3


def pack(value: Any) -> bytes:
    return msgspec.msgpack.encode(_with_boxed_keys(value), enc_hook=_to_extension)


def unpack(data: bytes | memoryview) -> Any:
    return msgspec.msgpack.decode(data, ext_hook=_from_extension)


class _Box:
    """Wraps a `TypedKey` so that it reaches our hook. msgspec would encode it as a plain `str`."""

    def __init__(self, key: TypedKey) -> None:
        self.key = key


def _with_boxed_keys(value: Any) -> Any:
    if isinstance(value, dict):
        return {
            _Box(key) if type(key) is TypedKey else key: _with_boxed_keys(each)
            for key, each in value.items()
        }
    return list(map(_with_boxed_keys, value)) if isinstance(value, list) else value


def _to_extension(value: Any) -> Any:
    if isinstance(value, _Box):
        value = value.key
    # A secret is encoded only to compute a digest. Its id is encoded as bytes, a type that no
    # ordinary value has, so the two cannot collide.
    if isinstance(value, Secret):
        return value.id.encode()
    if isinstance(value, Scalar):
        return msgspec.msgpack.Ext(_SCALAR, pack([value.kind, value.text, value.canonical]))
    if isinstance(value, Tagged):
        return msgspec.msgpack.Ext(_TAGGED, pack([value.tag, value.value]))
    if isinstance(value, TypedKey):
        return msgspec.msgpack.Ext(_TYPED_KEY, pack([str(value)]))
    assert isinstance(value, str)
    return str(value)


def _from_extension(code: int, data: memoryview) -> Any:
    return {_SCALAR: Scalar, _TAGGED: Tagged, _TYPED_KEY: TypedKey}[code](*unpack(data))
