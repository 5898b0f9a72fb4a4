"""Chooses the values for the classes of pydantic-settings, without importing that library.

`BaseSettings` forbids unknown fields by default, but a configuration also has the shared values of
other applications.
"""

from collections.abc import Iterator
from types import NoneType
from typing import Any, Union, get_args, get_origin


def declared_values(values: Any, annotation: Any) -> Any:
    """Return `values` without the names that a `BaseSettings` class forbids, at any depth."""
    if get_origin(annotation) is Union:
        kinds = [kind for kind in get_args(annotation) if kind is not NoneType]
        annotation = kinds[0] if len(kinds) == 1 else None
    if not (isinstance(values, dict) and hasattr(annotation, "model_fields")):
        return values
    is_settings = hasattr(annotation, "settings_customise_sources")
    config = annotation.model_config
    fold = str.lower if is_settings and not config.get("case_sensitive") else str
    declared = {fold(key): kind for key, kind in _keys(annotation)}

    def is_passed(key: str) -> bool:
        if not is_settings or fold(key) in declared:
            return True
        # The constructor would take a name such as `_env_file` for one of its own options.
        return config.get("extra") != "forbid" and not key.startswith("_")

    return {
        key: declared_values(value, declared.get(fold(key)))
        for key, value in values.items()
        if is_passed(key)
    }


def _keys(model: Any) -> Iterator[tuple[str, Any]]:
    """Yield each key that a field reads, with the type of its value or None."""
    for name, field in model.model_fields.items():
        alias = field.validation_alias or field.alias or name
        for choice in name, *getattr(alias, "choices", [alias]):  # of an `AliasChoices`
            key, *inner = getattr(choice, "path", [choice])  # of an `AliasPath`
            yield key, None if inner else field.annotation
