"""A plugin whose check type and watch handler come from one function of a test."""

from collections.abc import Callable
from typing import Any

from registry.hooks import CheckType, WatchHandler, hookimpl


class OpenCheckType(CheckType[Any], frozen=True):
    """A type of check that may be registered over HTTP."""

    allows_any_caller = True


class Kinds:
    """Has a check type and a watch handler, both with the key "mine"."""

    def __init__(self, create: Callable[[Any], Any]) -> None:
        self._create = lambda settings, definition: create(definition)

    @hookimpl
    def registry_check_types(self) -> list[CheckType]:
        return [OpenCheckType(key="mine", type_name="mine", settings=object, create=self._create)]

    @hookimpl
    def registry_watch_handlers(self) -> list[WatchHandler]:
        return [WatchHandler(key="mine", settings=object, create=self._create)]
