"""Applies the table of `registry.config.unsupported_keys` to the keys that the sources set."""

from collections.abc import Iterator, Mapping
from operator import attrgetter
from typing import Any

from registry.config.error_collector import InvalidKey
from registry.config.key_table import KEYS, OLD_NAMES
from registry.config.merge import flattened
from registry.config.unsupported_keys import ROWS
from registry.config.values import AgentConfig
from registry.values.text.durations import parse_duration


def refused_keys(ignored: Mapping[str, Any]) -> Iterator[InvalidKey]:
    """Yield an error for each key that must not be ignored. `ignored` has values by path."""
    for path, value in sorted(ignored.items()):
        if ROWS[path].is_refused and not _describes_this_program(path, value):
            yield InvalidKey(path, f"{path}: {ROWS[path].reason}")


def no_effect_reason(path: str, value: Any, config: AgentConfig) -> str:
    """Return why this value of a key has no effect with the final `config`, or ""."""
    path = OLD_NAMES.get(path, path)
    row = ROWS.get(path) or ROWS.get(path.partition(".")[0])
    if row is None or row.is_refused or (row.switch and attrgetter(row.switch)(config)):
        return ""
    if path == "primary_datacenter" and config.primary_datacenter == config.datacenter:
        return ""
    return "" if path == row.switch or _describes_this_program(path, value) else row.reason


def _describes_this_program(path: str, value: Any) -> bool:
    """Whether the value only asks for behaviour that the registry always has."""
    if path in ROWS and (actual := ROWS[path].actual) is not None:
        return value in (actual, "")
    key = KEYS[path]
    if key.kind == "duration":
        value = parse_duration(value)
    elif key.kind == "open":
        value = any(flattened(value).values())
    is_default = bool(key.attribute) and value == attrgetter(key.attribute)(AgentConfig())
    return is_default or not value or value == -1
