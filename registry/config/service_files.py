"""Reads the services of a file for `registry services`, without the rest of a configuration."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from registry.config.definition_bodies import service_body
from registry.config.definition_reader import read_service
from registry.config.error_collector import ErrorCollector, InvalidKey
from registry.config.file_rules import parse_new, read_text
from registry.config.files import read_source
from registry.config.formats import Load

if TYPE_CHECKING:
    from registry.hooks import CheckType


def read_service_bodies(
    path: Path, load: Load, types: Sequence[CheckType] = ()
) -> list[dict[str, Any]]:
    """Return each service of one file as a body of `PUT /v1/agent/service/register`, in order.

    `types` are all check types, by default the built-in ones. Raises `OSError`, or `ConfigError`
    that names file, line and key.
    """
    text = read_text(path)
    errors = ErrorCollector()
    source = read_source(str(path), text, parse_new(path, text, load), errors)
    errors.raise_any()
    try:
        return [
            service_body(read_service(given, source="file", where=where, check_types=types), types)
            for where, given in source.decoded.definitions["services"]
        ]
    except InvalidKey as error:
        raise source.located(error) from None
