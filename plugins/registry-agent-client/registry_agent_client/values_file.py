"""Reads the configuration from the file in `REGISTRY_VALUES_FILE`, where there is no agent."""

import asyncio
import json
import math
from pathlib import Path
from typing import Any

import msgspec

from .config import Config, Status
from .connection import Connection, Freshness
from .conversion import convert, validate_type
from .environment import VALUES_FILE
from .errors import ConfigRejected
from .tasks import Latest


async def config_from_file[T](connection: Connection, into: type[T], subtree: str) -> Config[T]:
    """Return a configuration that never changes.

    Raises `ValueError` if the file is unreadable or no JSON object, and `ConfigRejected`.
    """
    validate_type(into)
    value = await asyncio.to_thread(_read, connection.values_file, into, subtree)
    return Config(connection, Latest(value), Latest(Status(None)), Freshness(connection, math.inf))


def _read[T](path: str, into: type[T], subtree: str) -> T:
    subject = f"{VALUES_FILE}={path}"
    try:
        data = Path(path).read_bytes()
        body = data.decode(json.detect_encoding(data)).encode()
        msgspec.json.decode(body, type=dict[str, Any])
        return convert(_subtree_of(body, subtree) if subtree else body, into)
    except OSError as error:
        raise ValueError(f"cannot read {subject}: {error.strerror}") from None
    except (msgspec.DecodeError, UnicodeError) as error:
        text = f"{subject} must be a JSON object, as `registry appconfig render` writes: {error}"
        raise ValueError(text) from None
    except ConfigRejected as error:
        raise ConfigRejected(f"{subject} {error}", error.kind, error.setting) from None


def _subtree_of(body: bytes, name: str) -> bytes:
    """Return the mapping `name`, with its numbers as they are written. Raises `ConfigRejected`."""
    if (values := _values_below(body, name)) is None:
        raise ConfigRejected(f"has no mapping {name}", "missing", name)
    return msgspec.json.encode(values)


def _values_below(body: bytes, name: str) -> dict[str, msgspec.Raw] | None:
    """Return the values in the mapping `name`, or None. A key may contain dots, as `db.host`."""
    try:
        values = msgspec.json.decode(body, type=dict[str, msgspec.Raw] | None) or {}
    except msgspec.ValidationError:
        return None
    if not name:
        return values
    parts = []
    for key, value in values.items():
        if f"{name}.".startswith(f"{key}."):
            parts.append(_values_below(bytes(value), name[len(key) + 1 :]))
        elif key.startswith(f"{name}."):
            parts.append({key.removeprefix(f"{name}."): value})
    mappings = [part for part in parts if part is not None]
    return {key: value for part in mappings for key, value in part.items()} if mappings else None
