"""Converts a configuration to the application's type."""

import re
from pathlib import PurePath
from typing import Any, cast, override

import msgspec

from .errors import ConfigRejected
from .settings_classes import declared_values

REASON_CHARACTERS_MAX = 400

_QUOTED = re.compile(r"""(?<!\w)(?:'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*")""")
#: Extracts the missing field and the value's path from the end of a msgspec error.
_PLACE = re.compile(r"(?:missing required field `([^`]*)`)?(?: - at `\$\.?([^`]*)`)?\Z")


def validate_type(into: type[Any]) -> None:
    """Raise `ValueError` if no configuration can be converted to this type."""
    if not hasattr(into, "model_validate") and isinstance(
        msgspec.inspect.type_info(into), msgspec.inspect.CustomType
    ):
        raise ValueError(
            f"cannot convert a configuration to {name_of(into)}: make it a dataclass, "
            "a msgspec Struct, a TypedDict or a pydantic model"
        )


def convert[T](body: bytes, into: type[T]) -> T:
    """Convert JSON to `into`, parsing strings where it expects numbers, booleans or paths.

    A `Decimal` gets the digits as they are written. Raises `ConfigRejected`, whose text names the
    field but not its value.
    """
    try:
        if hasattr(into, "model_validate"):
            return cast("T", cast("Any", into).model_validate(_for_pydantic(body, into)))
        return msgspec.json.Decoder(into, strict=False, dec_hook=_as_path, float_hook=float).decode(
            body
        )
    except Exception as error:  # the application's validators may raise anything
        reason = _QUOTED.sub("'…'", _describe(error))[:REASON_CHARACTERS_MAX]
        kind, setting = _classify(error)
    # Raised outside the handler: the original error may show a secret in a traceback.
    raise ConfigRejected(f"does not fit {name_of(into)}: {reason}", kind, setting)


class _WrittenFloat(float):
    """A number that remembers its text, from which pydantic makes a `Decimal`."""

    def __init__(self, text: str) -> None:
        self._text = text

    @override
    def __str__(self) -> str:
        return self._text


def _for_pydantic(body: bytes, model: type[Any]) -> Any:
    # Other models get plain floats, because some encoders refuse a subclass.
    has_decimal = "'type': 'decimal'" in repr(getattr(model, "__pydantic_core_schema__", ""))
    values = msgspec.json.Decoder(float_hook=_WrittenFloat if has_decimal else float).decode(body)
    return declared_values(values, model)


def _as_path(wanted: type[Any], value: object) -> object:
    """Convert a string where a path is wanted. msgspec rejects other values of the wrong type."""
    is_path = isinstance(wanted, type) and issubclass(wanted, PurePath)
    return wanted(value) if is_path and isinstance(value, str) else value


def name_of(into: type[Any]) -> str:
    return getattr(into, "__name__", str(into))


def _classify(error: Exception) -> tuple[str, str]:
    """Return the type of the error, and the name of the setting or ""."""
    if isinstance(error, ValueError) and callable(errors := getattr(error, "errors", None)):
        first = errors()[0]
        kind = "missing" if first["type"] == "missing" else "invalid"
        return kind, ".".join(map(str, first["loc"]))
    if isinstance(error, msgspec.ValidationError) and (place := _PLACE.search(str(error))):
        missing, path = place.groups()
        return "missing" if missing else "invalid", ".".join(filter(None, (path, missing)))
    return type(error).__name__, ""


def _describe(error: Exception) -> str:
    if isinstance(error, ValueError) and callable(errors := getattr(error, "errors", None)):
        # Build our own text, because pydantic's error text quotes the input, which may be a secret.
        return "; ".join(f"{'.'.join(map(str, e['loc']))}: {e['msg']}" for e in errors())
    return str(error) or type(error).__name__
