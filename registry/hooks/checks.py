"""Checks: further types of health checks."""

from __future__ import annotations

from collections.abc import (
    Callable,
    Iterable,
)
from typing import Any, Generic, Literal, Protocol

import msgspec

from registry.hooks.generics import SettingsT, TypeForm
from registry.hooks.markers import hookspec
from registry.values.definitions import CheckDefinition

#: The status in a `CheckResult`.
CheckStatus = Literal["passing", "warning", "critical"]


class CheckResult(msgspec.Struct, frozen=True):
    """The result of one run of a check: "passing", "warning" or "critical", and its output."""

    status: CheckStatus
    output: str = ""


class CheckRunner(Protocol):
    """Runs one check. A new runner is created when the check's definition changes.

    If it has the method `async def follow(self, report)`, the agent calls that once in place of
    `run`. It calls `report(result)` at each change, until it is cancelled.
    """

    async def run(self) -> CheckResult:
        """Run the check once. Called every interval, and cancelled at its timeout. An exception or
        a timeout makes the check critical, with the reason as output. Neither counts as a failure
        of the plugin, so the traceback is logged only at the level DEBUG."""
        ...


class CheckType(msgspec.Struct, Generic[SettingsT], frozen=True, kw_only=True):
    """A type of check.

    `key` is the field of a check definition that selects this type, such as "disk". `type_name` is
    the value of `Type` in the API.

    `settings` is the type of the key's value: `str` for `"disk": "/"`, or a `msgspec.Struct` for
    `"disk": {"path": "/"}`. The agent converts the value as it does for `registry_settings`, and
    rejects a definition with a wrong value.

    `create(settings, definition)` receives the converted value, and the `CheckDefinition` with the
    fields that all checks have. To reject the definition, it raises `ValueError` with one sentence.
    """

    key: str
    type_name: str
    settings: TypeForm[SettingsT]
    create: Callable[[SettingsT, CheckDefinition], CheckRunner]


@hookspec
def registry_check_types(get_settings: Callable[[], Any]) -> Iterable[CheckType]:
    """Return types of checks.

    Called once at start, on every agent. If it raises, this plugin's types are not available, and
    definitions that use them are rejected with an error that names the type.
    """
    raise NotImplementedError
