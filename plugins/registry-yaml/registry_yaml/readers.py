"""Parse YAML and TOML files into the same mapping as their JSON form.

Errors are one line with file and line number.
"""

import re
import tomllib
from collections.abc import Mapping
from datetime import date, datetime, time
from pathlib import Path
from typing import Any, override

import yaml

from registry.errors import ConfigError

_TOML_PLACE = re.compile(r" \(at line (\d+), column \d+\)$")


class _Loader(yaml.SafeLoader):
    """Loads plain data: `no`, `on` and dates stay text, and duplicate keys are errors."""

    @override
    def compose_mapping_node(self, anchor: Any) -> yaml.MappingNode:
        """Refuse duplicates before `<<` merges other keys in, since those may be overridden."""
        node = super().compose_mapping_node(anchor)
        seen: set[str] = set()
        for key, _ in node.value:
            if isinstance(key, yaml.ScalarNode):
                if key.value in seen:
                    problem = f"duplicate key {key.value!r}"
                    raise yaml.MarkedYAMLError(problem=problem, problem_mark=key.start_mark)
                seen.add(key.value)
        return node


# Only the booleans of JSON: a tag `on` or a country `no` must stay text.
_Loader.yaml_implicit_resolvers = {
    first: [
        (tag, pattern)
        for tag, pattern in resolvers
        if tag not in ("tag:yaml.org,2002:bool", "tag:yaml.org,2002:timestamp")
    ]
    for first, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
}
_Loader.add_implicit_resolver("tag:yaml.org,2002:bool", re.compile("^(?:true|false)$"), list("tf"))


def _construct_mapping(loader: _Loader, node: yaml.MappingNode) -> dict[str, Any]:
    loader.flatten_mapping(node)
    return {
        loader.construct_scalar(key): loader.construct_object(value, deep=True)
        for key, value in node.value
    }


_Loader.add_constructor("tag:yaml.org,2002:map", _construct_mapping)


def load_yaml(path: Path, text: str) -> Mapping[str, Any]:
    """Parse one document; an empty file gives an empty mapping.

    Raises `ConfigError` with file and line.
    """
    try:
        # A SafeLoader never runs code from the file.
        value: object = yaml.load(text, _Loader)
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        where = f"{path}:{mark.line + 1}" if mark else str(path)
        reason = getattr(error, "problem", None) or str(error)
        raise ConfigError(" ".join(reason.split()), file=where) from error
    if value is None:
        return {}
    if not isinstance(value, Mapping):
        raise ConfigError("expected a mapping of keys at the top", file=str(path))
    return value


def load_toml(path: Path, text: str) -> Mapping[str, Any]:
    """Parse TOML; dates and times become text. Raises `ConfigError` with file and line."""
    try:
        value = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        place = _TOML_PLACE.search(str(error))
        where = f"{path}:{place[1]}" if place else str(path)
        raise ConfigError(_TOML_PLACE.sub("", str(error)), file=where) from error
    plain: Mapping[str, Any] = _plain(value)
    return plain


def _plain(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _plain(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_plain(item) for item in value]
    if isinstance(value, date | datetime | time):
        return value.isoformat()
    return value
