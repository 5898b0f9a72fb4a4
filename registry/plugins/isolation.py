"""Wraps the contributions of a plugin, so that its failures cannot harm the agent.

Each `isolate_*` function takes one contribution, the plugin's record and the name of the hook. It
returns the same contribution with wrapped functions: they run in the plugin's threads, with a time
limit, and their calls and failures are recorded. Built-in features are not wrapped. `RULES`, at the
end, has one line for each type of contribution.
"""

import asyncio
import inspect
from annotationlib import Format
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import cache, partial
from numbers import Number
from pathlib import Path
from typing import Any, NamedTuple, cast

from msgspec.structs import asdict, replace

from registry.errors import Overloaded, PluginError, RegistryError, Unavailable
from registry.hooks import (
    CallHandler,
    Change,
    ChangeSink,
    CheckResult,
    CheckRunner,
    CheckTarget,
    CheckType,
    CliCommand,
    CursorLost,
    DefinitionSource,
    DiscoveryProvider,
    FrontEnd,
    HttpRoute,
    KeyService,
    KvValidator,
    KvWrite,
    LeaderTask,
    LogEngine,
    LoginType,
    PanelRequest,
    RolloutJudge,
    SelfCheck,
    ServerProtocol,
    ServiceSource,
    ServiceTransform,
    StorageEngine,
    UiPanel,
    WatchHandler,
    WriteRefused,
)
from registry.plugins.applications import isolate_route
from registry.plugins.calls import isolate_call_handler
from registry.plugins.definition_sources import isolate_source
from registry.plugins.front_ends import isolate_front_end
from registry.plugins.instances import Instance, StillHangs
from registry.plugins.invoker import Bulkhead, NoAnswer, TooBusy, hidden
from registry.plugins.join_providers import isolate_provider
from registry.plugins.judges import isolate_judge
from registry.plugins.leader_tasks import isolate_leader_task
from registry.plugins.login_isolation import isolate_login_type
from registry.plugins.record import PluginRecord, logger
from registry.plugins.results import WrongResult, checked, converting, returning
from registry.plugins.secret_isolation import isolate_key_service
from registry.plugins.self_checks import isolate_self_check
from registry.plugins.server_protocols import isolate_server_protocol
from registry.plugins.service_sources import isolate_service_source
from registry.plugins.stores import IsolatedStore
from registry.runtime.exceptions import exception_text
from registry.values.definitions import CheckDefinition, WatchDefinition
from registry.values.text.durations import format_duration
from registry.values.text.quote import quote

#: Time limit for one run of a watch handler.
HANDLER_LIMIT_S = 60.0

#: Time limit for changing one definition, because the registering client is waiting.
TRANSFORM_LIMIT_S = 2.0

#: Time limit for validating one write, because the client is waiting.
VALIDATE_LIMIT_S = 2.0
#: How long a write waits for its turn. It must be answered before the forwarding agent gives up.
VALIDATE_WAIT_S = 3.0

#: Time limit for rendering one panel. Until then the user sees an empty frame.
PANEL_LIMIT_S = 5.0
#: The largest size of a panel: it is a page to read, not a download.
PANEL_BYTES_MAX = 512 << 10

#: Time limit for delivering one batch of changes.
DELIVERY_LIMIT_S = 60.0


class IsolatedEngine(StorageEngine, frozen=True, kw_only=True):
    """A plugin's storage engine. Unlike a built-in engine, it is tried before its first use."""

    #: Returns the plugin's own store, for the trial, which reports the store's exceptions itself.
    open_unwrapped: Callable[[Path], Any]


def isolate_engine(engine: StorageEngine, record: PluginRecord, hook: str) -> StorageEngine:
    """Wrap a storage engine and its store, so that a failure is recorded as an error of the plugin.

    The store has no time limit: a storage engine that the configuration selects is trusted like
    the core, and runs where the store is used.
    """

    def open_store(directory: Path) -> Any:
        record.calls += 1
        try:
            store = engine.open(directory)
        except RegistryError:
            raise
        except Exception as error:
            raise record.failed(hook, error) from error
        if store is None:
            raise record.failed(hook, "returned NoneType, expected a Store")
        for name in ("get", "scan", "write", "sync", "stage", "replace", "snapshot", "close"):
            if inspect.iscoroutinefunction(getattr(store, name, None)):
                raise record.failed(hook, f"the store's {name} must be `def`, not `async def`")
        return store

    return IsolatedEngine(
        name=engine.name,
        open=lambda directory: IsolatedStore(open_store(directory), record, hook),
        open_unwrapped=open_store,
        durable=engine.durable,
    )


def isolate_log_engine(engine: LogEngine, record: PluginRecord, hook: str) -> LogEngine:
    """Wrap a log engine's `open` as an async call. The caller sets the timeout.

    The opened log is not wrapped, because it is trusted like the core.
    """
    wrong_settings = (ValueError, OSError, RegistryError)
    open_log = partial(
        record.invoker.call, hook, engine.open, limit_s=None, allowed_errors=wrong_settings
    )
    return replace(engine, open=cast("Any", open_log))


class IsolatedCheckType(CheckType[Any], frozen=True, kw_only=True):
    """A plugin's check type. `create` blocks, so the agent's event loop awaits `create_soon`.

    Both take the settings as they were written, and convert them in a thread of the plugin.
    """

    create_soon: Callable[[object, CheckDefinition], Awaitable[CheckRunner]]
    #: True unless the plugin's type declares `allows_any_caller`.
    counts_as_script: bool


def isolate_check_type(kind: CheckType, record: PluginRecord, hook: str) -> IsolatedCheckType:
    def isolated(instance: Instance, runner: Any) -> CheckRunner:
        return (FollowingRunner if hasattr(runner, "follow") else IsolatedRunner)(instance)

    def create(given: object, definition: CheckDefinition) -> CheckRunner:
        instance = Instance(kind, record, hook, given, definition)
        return isolated(instance, instance.validate_now())

    async def create_soon(given: object, definition: CheckDefinition) -> CheckRunner:
        instance = Instance(kind, record, hook, given, definition)
        return isolated(instance, await instance.validate())

    return IsolatedCheckType(
        key=kind.key,
        type_name=kind.type_name,
        settings=kind.settings,
        create=create,
        create_soon=create_soon,
        counts_as_script=kind.allows_any_caller is not True,
    )


class IsolatedRunner:
    """Runs a plugin's check in the plugin's threads.

    An exception or a timeout of a run is the check's result, and no failure of the plugin: client
    libraries raise or hang whenever their target is down, each with its own types of errors.
    """

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._record = instance.record
        self._hook = instance.hook
        self._context: Any = None
        self._still_hangs = False
        #: The agent sets this before the first run.
        self.target = CheckTarget()

    def bind(self, context: Any) -> None:
        # Remove `backend`, which works only on the agent's event loop, not in a plugin's thread.
        self._context = replace(context, backend=None)

    def close(self) -> None:
        """Have the plugin's runner closed. A later run creates a new runner."""
        self._instance = self._instance.renewed()

    async def run(self) -> CheckResult:
        """Run the check once. The caller sets the time limit.

        Raises `TimeoutError` at once while an earlier run still hangs.
        """
        self._still_hangs = False
        try:
            runner = await self._bound()
        except StillHangs:
            self._still_hangs = True
            raise TimeoutError from None
        return self._checked(await self._call(runner.run))

    def timed_out(self, timeout_ns: int) -> CheckResult:
        text = f"Timed out ({format_duration(timeout_ns)}) running check"
        if blocked := self._record.invoker.diagnose_timeout(self._instance.pool):
            text += f". {blocked}"
        elif self._still_hangs or self._instance.pool.busy:
            text += ". Its run still hangs, and the check runs again once that run has ended"
        return CheckResult("critical", text)

    async def _call(self, method: Callable[..., Any], *arguments: Any) -> Any:
        """Call the runner. Errors become a `RegistryError`, whose text is the check's output."""
        try:
            if "target" in inspect.signature(method, annotation_format=Format.STRING).parameters:
                method = partial(method, target=self.target)
            return await self._instance.call(
                method, *arguments, limit_s=None, allowed_errors=(Exception,)
            )
        except PluginError:
            raise
        except Exception as error:
            logger.debug("check raised an exception: plugin=%s", self._record.name, exc_info=True)
            self._record.check_errors_total += 1
            self._record.last_check_error_type = type(error).__name__
            raise RegistryError(exception_text(error)) from error

    async def _bound(self) -> Any:
        """Return the runner, calling its `bind` first if that has not succeeded yet."""
        runner = await self._instance.get()
        if self._context is not None and hasattr(runner, "bind"):
            await self._instance.call(runner.bind, self._context, limit_s=HANDLER_LIMIT_S)
        self._context = None
        return runner

    def _checked(self, result: object) -> CheckResult:
        try:
            return cast("CheckResult", checked(result, CheckResult))
        except WrongResult as wrong:
            raise self._record.failed(self._hook, str(wrong)) from None


class FollowingRunner(IsolatedRunner):
    """An `IsolatedRunner` for a check that also reports its status by itself."""

    async def follow(self, report: Callable[[CheckResult], None]) -> None:
        runner = await self._bound()
        loop = asyncio.get_running_loop()

        def hand_over(result: object) -> None:  # called in the plugin's thread
            loop.call_soon_threadsafe(report, self._checked(result))

        await self._call(runner.follow, hand_over)


class IsolatedHandler:
    """Runs a plugin's watch handler in the plugin's threads. A call may raise `StillHangs`."""

    def __init__(self, instance: Instance, *, sees_secrets: bool = False) -> None:
        self._instance = instance
        self._redact = hidden if sees_secrets else None
        self._is_calling = False
        self._is_closed = False

    async def __call__(self, index: int, data: bytes) -> None:
        self._is_calling = True
        try:
            function = await self._instance.get()
            await self._instance.call(
                function, index, data, limit_s=HANDLER_LIMIT_S, redact=self._redact
            )
        finally:
            self._is_calling = False
            if self._is_closed:
                self.close()

    def continue_from(self, earlier: IsolatedHandler) -> None:
        """Wait for a hanging call of the same watch's earlier handler."""
        self._instance.continue_from(earlier._instance)

    def close(self) -> None:
        """Have the plugin's handler closed, after the call that is running."""
        self._is_closed = True
        if not self._is_calling:
            self._instance = self._instance.renewed()


def isolate_handler(handler: WatchHandler, record: PluginRecord, hook: str) -> WatchHandler:
    """Wrap a watch handler. The wrapped `create` blocks until the plugin has answered."""

    def create(given: object, definition: WatchDefinition) -> IsolatedHandler:
        instance = Instance(handler, record, hook, given, definition)
        instance.validate_now()
        return IsolatedHandler(instance, sees_secrets=definition.reads_configuration)

    return replace(handler, create=create)


def isolate_sink(sink: ChangeSink, record: PluginRecord, hook: str) -> ChangeSink:
    """Wrap a sink. The wrapped `deliver` waits for the plugin's start, and adds its context."""

    async def deliver(changes: Sequence[Change]) -> None:
        context = await record.started_context()
        await record.invoker.call(
            hook,
            sink.deliver,
            context,
            changes,
            limit_s=DELIVERY_LIMIT_S,
            allowed_errors=(CursorLost,),
        )

    return replace(sink, deliver=cast("Any", deliver))


class IsolatedValidator(KvValidator, frozen=True, kw_only=True):
    """A plugin's validator, with the bulkhead that tells whether it is paused or too busy."""

    plugin: str
    bulkhead: Bulkhead


#: The names of Python's and numpy's types for True and False.
_BOOLEANS = ("bool", "bool_")


def _is_empty(result: Any) -> bool:
    try:
        return len(result) == 0
    except TypeError:  # also from an array without dimensions, although it has `__len__`
        return False


def isolate_validator(validator: KvValidator, record: PluginRecord, hook: str) -> IsolatedValidator:
    """Wrap a validator. The wrapped `validate` is async, and applies `on_failure`.

    It raises `WriteRefused`, or `Unavailable` if the same write may succeed later. The client gets
    only the type of an exception, because its text may quote a secret.
    """
    failed = f"the write could not be validated: plugin {record.name} failed"
    where = f"in its validator {quote(validator.name)}"
    details = f"see `registry plugins info {record.name}` on the leader"

    def refusal(error: RegistryError) -> Exception:
        if isinstance(error, NoAnswer | Overloaded):
            return Unavailable(f"{failed} to answer in time {where}; try again in a few seconds")
        kind = type(error.__cause__).__name__
        return WriteRefused(f"{failed} with {kind} {where}; {details}", 403)

    @cache
    def warn_once(kind: str) -> None:
        logger.warning(
            "a validator returned %s, which accepts the write; to refuse it, raise WriteRefused or "
            "return False: plugin=%s validator=%s",
            kind,
            record.name,
            validator.name,
        )

    def accepts(result: Any) -> bool:
        if result is None or _is_empty(result):
            return True
        if type(result).__name__ in _BOOLEANS:
            return bool(result)
        # A number is no verdict: `subprocess.check_call` returns 0, and so may `int(value)`.
        if is_accepted := isinstance(result, Number) or bool(result):
            warn_once(type(result).__name__)
        return is_accepted

    judge = converting(accepts, validator.validate)

    async def validate(writes: Sequence[KvWrite]) -> None:
        try:
            is_accepted = await record.invoker.call_isolated(
                hook,
                judge,
                writes,
                name=validator.name,
                limit_s=VALIDATE_LIMIT_S,
                allowed_errors=(WriteRefused,),
                wait_s=VALIDATE_WAIT_S,
            )
        except TooBusy:  # also with "allow", or a flood would get writes past the validator
            raise Unavailable(
                f"too many writes wait for the validator {quote(validator.name)} of the plugin "
                f"{record.name}; try again in a few seconds"
            ) from None
        except RegistryError as error:
            if validator.on_failure == "refuse":
                raise refusal(error) from error
            return
        if not is_accepted:
            raise WriteRefused(f"plugin {record.name} has refused the write {where}")

    return IsolatedValidator(
        **asdict(replace(validator, validate=validate)),
        plugin=record.name,
        bulkhead=record.invoker.bulkhead(hook, validator.name),
    )


class IsolatedTransform(ServiceTransform, frozen=True, kw_only=True):
    """A plugin's transform. If it fails, the failure is recorded, and the result is None."""

    record: PluginRecord
    hook: str

    def now(self, definition: dict[str, Any], source: str) -> dict[str, Any] | None:
        """Transform a definition and block until it is done: for threads without an event loop."""
        try:
            changed: dict[str, Any] = self.record.invoker.call_now(
                self.hook, self.transform, dict(definition), source, limit_s=TRANSFORM_LIMIT_S
            )
        except RegistryError:
            return None
        return changed

    async def soon(self, definition: dict[str, Any], source: str) -> dict[str, Any] | None:
        """Transform a definition from the agent's event loop."""
        try:
            changed: dict[str, Any] = await self.record.invoker.call_isolated(
                self.hook,
                self.transform,
                dict(definition),
                source,
                name=self.name,
                limit_s=TRANSFORM_LIMIT_S,
            )
        except RegistryError:
            return None
        return changed

    def refuse(self, error: Exception) -> None:
        """Record that the transform returned an invalid definition."""
        self.record.failed(self.hook, error)


def isolate_transform(
    given: ServiceTransform, record: PluginRecord, hook: str
) -> IsolatedTransform:
    transform = returning(Mapping[str, Any], given.transform)
    return IsolatedTransform(name=given.name, transform=transform, record=record, hook=hook)


class IsolatedPanel(UiPanel, frozen=True, kw_only=True):
    """A plugin's UI panel, wrapped so that `draw` runs `render` in the plugin's threads."""

    record: PluginRecord
    hook: str

    async def draw(self, request: PanelRequest) -> str:
        """The panel's HTML. Raises `PluginError` or another `RegistryError` if rendering fails."""
        html: str = await self.record.invoker.call_isolated(
            self.hook,
            returning(str, self.render),
            request,
            name=self.slug,
            limit_s=PANEL_LIMIT_S,
        )
        # Compare the number of characters first, which needs no encoding.
        size = len(html) if len(html) > PANEL_BYTES_MAX else len(html.encode())
        if size > PANEL_BYTES_MAX:
            raise self.record.failed(self.hook, f"returned {size} bytes, at most {PANEL_BYTES_MAX}")
        return html


def isolate_panel(panel: UiPanel, record: PluginRecord, hook: str) -> UiPanel:
    fields = {name: getattr(panel, name) for name in UiPanel.__struct_fields__}
    return IsolatedPanel(**fields, record=record, hook=hook)


def isolate_command(command: CliCommand, record: PluginRecord, hook: str) -> CliCommand:
    """Wrap a CLI command to count its calls. It has no time limit, as it runs outside the agent."""

    def run(arguments: Any) -> int:
        record.calls += 1
        return command.run(arguments)

    return replace(command, run=run)


class HookRule(NamedTuple):
    """How contributions of one type are collected."""

    hook: str
    isolate: Callable[[Any, PluginRecord, str], Any]
    #: A format string for a contribution's name. Two contributions must not have the same name.
    name: str = "{item.name}"


RULES: dict[type, HookRule] = {
    StorageEngine: HookRule("registry_storage_engines", isolate_engine),
    LogEngine: HookRule("registry_log_engines", isolate_log_engine),
    CheckType: HookRule("registry_check_types", isolate_check_type, "{item.key}"),
    DefinitionSource: HookRule("registry_definition_sources", isolate_source, "{item.suffix}"),
    ServiceTransform: HookRule("registry_service_transforms", isolate_transform),
    ServiceSource: HookRule("registry_service_sources", isolate_service_source),
    WatchHandler: HookRule("registry_watch_handlers", isolate_handler, "{item.key}"),
    ChangeSink: HookRule("registry_change_sinks", isolate_sink),
    KvValidator: HookRule("registry_kv_validators", isolate_validator),
    KeyService: HookRule("registry_key_services", isolate_key_service),
    HttpRoute: HookRule("registry_http_routes", isolate_route),
    LoginType: HookRule("registry_login_types", isolate_login_type),
    DiscoveryProvider: HookRule("registry_discovery_providers", isolate_provider),
    UiPanel: HookRule("registry_ui_panels", isolate_panel, "{plugin}/{item.slug}"),
    FrontEnd: HookRule("registry_front_ends", isolate_front_end),
    ServerProtocol: HookRule(
        "registry_server_protocols", isolate_server_protocol, "first byte {item.first_byte}"
    ),
    LeaderTask: HookRule("registry_leader_tasks", isolate_leader_task),
    RolloutJudge: HookRule("registry_rollout_judges", isolate_judge),
    SelfCheck: HookRule("registry_self_checks", isolate_self_check),
    CallHandler: HookRule("registry_calls", isolate_call_handler, "{plugin}/{item.name}"),
    CliCommand: HookRule("registry_cli_commands", isolate_command),
}
