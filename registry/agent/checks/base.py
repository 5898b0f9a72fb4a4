"""What all check types share: the context from the agent, and optional protocols.

Every check must have `registry.hooks.CheckRunner.run`, which returns a result. Built-in types and
those of plugins may also implement these protocols, which the agent detects:

* `NeedsContext`: `bind` receives the context before the first run.
* `Follower`: the check reports changes itself (TTL, alias) and has no interval.
* `TellsTimeout`: the check provides the result for a run that timed out. Built-in types only.
"""

import asyncio
import random
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from typing import Protocol, runtime_checkable

import msgspec

from registry.agent.acl.tokens import AgentTokens
from registry.agent.clock import Clock
from registry.agent.outbound.dialer import Dialer
from registry.agent.outbound.scripts import Scripts
from registry.agent.protocols import Backend, PermissionsSource
from registry.agent.records import LocalCheck, LocalService
from registry.config.check_types import CheckSyntax
from registry.hooks import CheckResult, CheckRunner, CheckType
from registry.state.topics import Waiter
from registry.values.definitions import CheckDefinition
from registry.values.text.durations import format_duration

#: Default time limits of a run.
SCRIPT_TIMEOUT_NS = 30_000_000_000
TIMEOUT_NS = 10_000_000_000

Report = Callable[[CheckResult], None]


class LocalRecords(Protocol):
    """The services and checks of this node, as far as runners can read them."""

    def service(self, service_id: str) -> LocalService | None: ...
    def check_views(self) -> Mapping[str, LocalCheck]: ...
    def waiting(self, service_id: str) -> AbstractContextManager[Waiter]:
        """Return a waiter for changes of the service, its checks, and the checks of the node."""
        ...


class CheckContext(msgspec.Struct, frozen=True):
    """The parts of the agent that a check may use."""

    check_id: str
    node_name: str
    output_bytes_max: int
    local: LocalRecords
    backend: Backend | None  # None: no server can be reached
    clock: Clock
    dialer: Dialer
    scripts: Scripts
    resolver: PermissionsSource | None = None  # None: no access control
    tokens: AgentTokens = msgspec.field(default_factory=AgentTokens)
    is_from_file: bool = False
    rng: random.Random = msgspec.field(default_factory=random.Random)
    #: Shared by the alias checks of an agent, which take turns.
    alias_turn: asyncio.Lock = msgspec.field(default_factory=asyncio.Lock)


@runtime_checkable
class NeedsContext(Protocol):
    def bind(self, context: CheckContext) -> None:
        """Receive the context. Called once, before all other methods; must not block."""
        ...


@runtime_checkable
class Follower(Protocol):
    async def follow(self, report: Report) -> None:
        """Report each new state until cancelled. There is no interval and no timeout."""
        ...


@runtime_checkable
class TellsTimeout(Protocol):
    def timed_out(self, timeout_ns: int) -> CheckResult:
        """Return the result after `run` was cancelled because `timeout_ns` had passed."""
        ...


class BoundRunner:
    """Base class for runners that use their definition and the context."""

    context: CheckContext

    def __init__(self, definition: CheckDefinition) -> None:
        self.definition = definition

    def bind(self, context: CheckContext) -> None:
        self.context = context


def timeout_of(definition: CheckDefinition) -> int:
    """Return the time limit for one run of the check, in nanoseconds."""
    return definition.timeout_ns or (SCRIPT_TIMEOUT_NS if definition.args else TIMEOUT_NS)


def timed_out_text(timeout_ns: int) -> str:
    return f"Timed out ({format_duration(timeout_ns)}) running check"


class _BuiltinType(CheckType[object], frozen=True, kw_only=True):
    syntax: CheckSyntax


def builtin_type(
    syntax: CheckSyntax, create: Callable[[CheckDefinition], CheckRunner], *, type_name: str
) -> CheckType[object]:
    """Return the check type whose definitions have this syntax, and whose runner `create` makes."""
    return _BuiltinType(
        key=syntax.key,
        type_name=type_name,
        settings=object,
        create=lambda _, definition: create(definition),
        syntax=syntax,
    )
