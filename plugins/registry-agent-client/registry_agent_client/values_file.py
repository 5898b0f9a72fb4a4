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


async def config_from_file[T](connection: Connection, into: type[T]) -> Config[T]:
    """Return a configuration that never changes.

    Raises `ValueError` if the file is unreadable or no JSON object, and `ConfigRejected`.
    """
    validate_type(into)
    value = await asyncio.to_thread(_read, connection.values_file, into)
    return Config(connection, Latest(value), Latest(Status(None)), Freshness(connection, math.inf))


def _read[T](path: str, into: type[T]) -> T:
    subject = f"{VALUES_FILE}={path}"
    try:
        data = Path(path).read_bytes()
        body = data.decode(json.detect_encoding(data)).encode()
        msgspec.json.decode(body, type=dict[str, Any])
        return convert(body, into)
    except OSError as error:
        raise ValueError(f"cannot read {subject}: {error.strerror}") from None
    except (msgspec.DecodeError, UnicodeError) as error:
        text = f"{subject} must be a JSON object, as `registry appconfig render` writes: {error}"
        raise ValueError(text) from None
    except ConfigRejected as error:
        raise ConfigRejected(f"{subject} {error}", error.kind, error.setting) from None
