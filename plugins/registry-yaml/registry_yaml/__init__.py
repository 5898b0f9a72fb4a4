"""Configuration and definition files of the registry in YAML and TOML."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from registry.hooks import DefinitionSource, hookimpl


def load_yaml(path: Path, text: str) -> Mapping[str, Any]:
    from . import readers  # imported here: only agents with such files load the parsers

    return readers.load_yaml(path, text)


def load_toml(path: Path, text: str) -> Mapping[str, Any]:
    from . import readers

    return readers.load_toml(path, text)


@hookimpl
def registry_definition_sources() -> list[DefinitionSource]:
    return [
        DefinitionSource(suffix=".yaml", load=load_yaml),
        DefinitionSource(suffix=".yml", load=load_yaml),
        DefinitionSource(suffix=".toml", load=load_toml),
    ]
