"""Parse YAML and TOML files into the same mapping as their JSON form.

Errors are one line with file and line number.
"""

import re
from collections.abc import Mapping
from datetime import date, datetime, time
from pathlib import Path
from typing import Any, override

import tomli
import yaml

from registry.errors import ConfigError

#: These parsers are slower than that of JSON, so they get less than the agent's own limit.
_LENGTH_MAX = 2 << 20
#: The agent has the same limits, but aliases must be stopped before they are expanded.
_VALUES_MAX = 500_000
_DEPTH_MAX = 64

_BOOLEAN = "tag:yaml.org,2002:bool"
#: The keys that have only text, so that `True` stays as it is written there, and in lists.
_OF_TEXT = ("meta", "node_meta", "header", "response_headers", "name", "id", "notes", "body")


class _Loader(yaml.SafeLoader):
    """Loads plain data: `no`, `on` and dates stay text, and duplicate keys are errors."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self._count = 0  # of the values so far, with each alias as a copy
        self._counts: dict[yaml.Node, int] = {}  # of the nodes with an anchor
        self._path: list[Any] = []

    @override
    def compose_node(self, parent: yaml.Node | None, index: Any) -> yaml.Node:
        event = self.peek_event()  # type: ignore[no-untyped-call]
        before = self._count
        self._path.append(index)
        if len(self._path) > _DEPTH_MAX:
            raise _error(f"the file is nested deeper than {_DEPTH_MAX}", event.start_mark)
        node = super().compose_node(parent, index)
        if isinstance(event, yaml.AliasEvent):
            if node not in self._counts:
                raise _error("an alias is inside its own anchor", event.start_mark)
            self._count += self._counts[node]
        else:
            self._count += index is not None  # a key has no index
            if event.anchor:
                self._counts[node] = self._count - before
        if self._count > _VALUES_MAX:
            problem = f"the file has over {_VALUES_MAX} values, with each alias as a copy"
            raise _error(problem, event.start_mark)
        if node.tag == _BOOLEAN and not node.value.islower() and self._is_in_text():
            node.tag = self.DEFAULT_SCALAR_TAG
        self._path.pop()
        return node

    def _is_in_text(self) -> bool:
        keys = (str(getattr(each, "value", "")).lower() for each in self._path[-2:])
        return isinstance(self._path[-1], int) or any(each in _OF_TEXT for each in keys)

    @override
    def compose_mapping_node(self, anchor: Any) -> yaml.MappingNode:
        """Refuse duplicates before `<<` merges other keys in, since those may be overridden."""
        node = super().compose_mapping_node(anchor)
        seen: set[str] = set()
        for key, _ in node.value:
            if isinstance(key, yaml.ScalarNode):
                if key.value in seen:
                    raise _error(f"duplicate key {key.value!r}", key.start_mark)
                seen.add(key.value)
        return node


def _error(problem: str, mark: Any) -> yaml.YAMLError:
    return yaml.MarkedYAMLError(problem=problem, problem_mark=mark)


# Only the booleans of YAML 1.2: a tag `on` or a country `no` must stay text.
_Loader.yaml_implicit_resolvers = {
    first: [
        (tag, pattern)
        for tag, pattern in resolvers
        if tag not in (_BOOLEAN, "tag:yaml.org,2002:timestamp")
    ]
    for first, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
}
_Loader.add_implicit_resolver(
    _BOOLEAN, re.compile("^(?:[Tt]rue|TRUE|[Ff]alse|FALSE)$"), list("tTfF")
)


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
    _validate_length(path, text)
    try:
        # A SafeLoader never runs code from the file.
        value: object = yaml.load(text, _Loader)
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        where = f"{path}:{mark.line + 1}" if mark else str(path)
        reason = getattr(error, "problem", None) or str(error)
        if mark and text.startswith("\t", mark.index):
            reason = "the line has a tab; use spaces"
        raise ConfigError(" ".join(reason.split()), file=where) from error
    if value is None:
        return {}
    if not isinstance(value, Mapping):
        raise ConfigError("expected a mapping of keys at the top", file=str(path))
    return value


def load_toml(path: Path, text: str) -> Mapping[str, Any]:
    """Parse TOML 1.1; dates and times become text. Raises `ConfigError` with file and line."""
    _validate_length(path, text)
    try:
        plain: Mapping[str, Any] = _plain(tomli.loads(text))
    except tomli.TOMLDecodeError as error:
        raise ConfigError(error.msg, file=f"{path}:{error.lineno}") from error
    except RecursionError:
        raise ConfigError(f"the file is nested deeper than {_DEPTH_MAX}", file=str(path)) from None
    return plain


def _validate_length(path: Path, text: str) -> None:
    if len(text) > _LENGTH_MAX:
        reason = f"the file has over {_LENGTH_MAX >> 20} MiB; divide it, or write it as JSON"
        raise ConfigError(reason, file=str(path))


def _plain(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _plain(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_plain(item) for item in value]
    if isinstance(value, date | datetime | time):
        return value.isoformat()
    return value
