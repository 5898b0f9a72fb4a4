"""Checks: further types of health checks."""

from collections.abc import (
    Awaitable,
    Callable,
    Iterable,
)
from typing import Any, ClassVar, Literal, Protocol

import msgspec

from registry.hooks.generics import TypeForm
from registry.hooks.markers import hookspec
from registry.values.definitions import CheckDefinition

#: The status in a `CheckResult`.
CheckStatus = Literal["passing", "warning", "critical"]


class CheckResult(msgspec.Struct, frozen=True):
    """The result of one run of a check: "passing", "warning" or "critical", and its output."""

    status: CheckStatus
    output: str = ""


class CheckTarget(msgspec.Struct, frozen=True, kw_only=True):
    """What a check should reach, and how long it may take.

    `address` and `port` are those of the check's service. If the service has no address, `address`
    is the node's. A check of the node has the port 0. `timeout_s` is the time limit of one run in
    seconds: pass it to your driver.

    A check from a file gets the address and port that a file gives the service. If no file defines
    the service, it gets the node's address and the port 0. For any other check, whoever may
    register the service chooses `address`, so never pass it to a shell.
    """

    address: str = ""
    port: int = 0
    timeout_s: float = 10.0


class CheckRunner(Protocol):
    """Runs one check. A new runner is created when the check's definition or target changes.

    Write `run` as a plain `def`. It may block, and the runner keeps one thread from `create` to
    `close`. An `async def run` shares the plugin's event loop, and must not block.

    If it has the method `async def follow(self, report)`, the agent calls that once in place of
    `run`. It calls `report(result)` at each change, until it is cancelled. Both methods receive
    the `CheckTarget` if they have a parameter named `target`.

    If it has a plain or async method `close()`, the agent calls that when it no longer needs the
    runner. The agent first waits up to 5 seconds for the last run, and then uses another thread.
    """

    def run(self) -> CheckResult | Awaitable[CheckResult]:
        """Run the check once. Called every interval, and cancelled at its timeout. A thread cannot
        be cancelled, so the check runs again only when the run's threads have ended. An exception
        or a timeout makes the check critical, with the reason as output. Neither counts as a
        failure of the plugin, so the traceback is logged only at the level DEBUG."""
        ...


class TargetRunner(Protocol):
    """A `CheckRunner` that asks for its target."""

    def run(self, *, target: CheckTarget) -> CheckResult | Awaitable[CheckResult]:
        """Like `CheckRunner.run`."""
        ...


class CheckType[SettingsT = Any](msgspec.Struct, frozen=True, kw_only=True):
    """A type of check.

    `key` is the field of a check definition that selects this type, such as "disk". `type_name` is
    the value of `Type` in the API.

    `settings` is the type of the key's value: `str` for `"disk": "/"`, or a `msgspec.Struct` for
    `"disk": {"path": "/"}`. The agent converts the value as it does for `registry_settings`, and
    rejects a definition with a wrong value.

    `create(settings, definition)` receives the converted value, and the `CheckDefinition` with the
    fields that all checks have. To reject the definition, it raises `ValueError` with one sentence.
    The agent also calls it to validate a definition, so open connections in `run`.

    A check of this type may always come from a file. From anywhere else, such as the HTTP API, it
    counts as a script, and needs `enable_script_checks`. If no value of `settings` lets a caller
    run a program, read a file or use the agent's credentials, return an instance of a subclass
    that sets `allows_any_caller = True`.
    """

    allows_any_caller: ClassVar[bool] = False

    key: str
    type_name: str
    settings: TypeForm[SettingsT]
    create: Callable[[SettingsT, CheckDefinition], CheckRunner | TargetRunner]


@hookspec
def registry_check_types(get_settings: Callable[[], Any]) -> Iterable[CheckType]:
    """Return types of checks.

    Called once at start, on every agent. If it raises, this plugin's types are not available, and
    definitions that use them are rejected with an error that names the type.
    """
    raise NotImplementedError
