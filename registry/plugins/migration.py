"""The hook through which `registry release migrate` reaches the parsers of the config server."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from registry.plugins.features import FeatureHook


class Key(NamedTuple):
    data: bytes
    flags: int = 0
    is_secret: bool = False


class Migrated(Protocol):
    files: dict[str, bytes]
    #: The field `Set` of the request.
    assignments: list[dict[str, Any]]
    #: What people should know. It has no values.
    notes: list[str]


#: Gets the keys below `config/`, a function that reads any other key, and the wanted applications
#: (none for all). Raises `InvalidInput`.
Migrate = Callable[[Mapping[str, Key], Callable[[str], Key | None], Sequence[str]], Migrated]

migration_hook: FeatureHook[[], Migrate] = FeatureHook("registry_migration")
