"""A check type for the registry: tests whether a name resolves, and to the expected addresses."""

from __future__ import annotations

from registry.hooks import CheckType, hookimpl

from .check import create

__version__ = "2.0.0"


@hookimpl
def registry_check_types() -> list[CheckType]:
    return [CheckType(key="dns", type_name="dns", create=create)]
