"""Checks: further types of health checks."""

from __future__ import annotations

from collections.abc import (
    Callable,
    Iterable,
)
from typing import Annotated, Any, Literal, Protocol

import msgspec

from registry.hooks.markers import hookspec


class CheckResult(msgspec.Struct, frozen=True):
    """The result of one run of a check: "passing", "warning" or "critical", and its output."""

    status: Annotated[str, msgspec.Meta(pattern="^(passing|warning|critical)$")]
    output: str = ""


class CheckRunner(Protocol):
    """Runs one check. A new runner is created when the check's definition changes.

    `registry.agent.checks.base` describes optional methods: `bind` receives objects of the agent,
    and `follow` reports results by itself instead of at an interval.
    """

    async def run(self) -> CheckResult:
        """Run the check once. Called every interval, and cancelled at its timeout. An exception or
        a timeout makes the check critical, with the reason as output. Neither counts as a failure
        of the plugin, so the traceback is logged only at the level DEBUG."""
        ...


class CheckField(msgspec.Struct, frozen=True):
    """A field of check definitions that belongs to a type of check.

    `name` is the field's name in files, in lower case with underscores, such as "max_age". HTTP
    clients write it without underscores: "MaxAge". They may also keep the underscores, unless
    `CheckDefinition` itself has the field. Case never matters.

    A duration arrives as nanoseconds. A field that a definition omits is absent from
    `plugin_settings`, so read it with `get`.
    """

    name: str
    kind: Literal[
        "string", "bool", "int", "duration", "strings", "map", "header", "any", "ints"
    ] = "string"
    file_names: tuple[str, ...] = ()  # aliases in configuration files, in lower case
    http_names: tuple[str, ...] = ()  # aliases in HTTP requests, in lower case
    api_name: str = ""  # the spelling in the OpenAPI document; by default derived from `name`


class CheckType(msgspec.Struct, frozen=True, kw_only=True):
    """A type of check.

    `key` is the field of a check definition that selects this type ("http", "tcp", "dns-lookup").
    `create` receives the definition, a `registry.config.definitions.CheckDefinition`. It raises
    `ValueError` with one clear sentence if the settings are invalid. `type_name` is the value of
    `Type` in the API.

    In `fields`, declare each field that the type reads, including the `key`. If `CheckDefinition`
    has an attribute for a field, the value arrives there. All other values arrive in the
    definition's `plugin_settings`, by name.

    Without `fields`, the key accepts any value. For the key "disk", `"disk": {"path": "/"}` gives
    the `plugin_settings` `{"path": "/"}`, and `"disk": "/"` gives `{"disk": "/"}`.

    Only built-in types use `selected_by` and `schedule`. `selected_by` lists the attributes of
    `CheckDefinition` that select the type, if they are not named like the key. `schedule` says
    whether a definition needs an interval, a TTL, or neither.
    """

    key: str
    type_name: str
    create: Callable[[Any], CheckRunner]
    fields: tuple[CheckField, ...] = ()
    selected_by: tuple[str, ...] = ()
    schedule: Literal["interval", "ttl", "none"] = "interval"


@hookspec
def registry_check_types() -> Iterable[CheckType]:
    """Return types of checks.

    Called once at start, on every agent. If it raises, this plugin's types are not available, and
    definitions that use them are rejected with an error that names the type.
    """
    raise NotImplementedError
