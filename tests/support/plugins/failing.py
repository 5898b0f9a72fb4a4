"""Finds each function that a plugin can give the agent, and has a plugin in which it raises.

A function is named like "registry_start", "CheckType.create" or "CheckRunner.run".
"""

import inspect
import typing
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from types import ModuleType, UnionType
from typing import Any

import msgspec
from starlette.applications import Starlette
from starlette.responses import PlainTextResponse
from starlette.routing import Mount, Route

from registry import hooks
from support.plugins.kinds import OpenCheckType

HOOKS = [name for name in hooks.__all__ if name.startswith("registry_")]
FIRST_BYTE = 101

#: What the types of the hooks do not show: optional methods, and functions that are passed on.
UNDECLARED = [
    "CheckRunner.close",
    "CheckRunner.follow",
    "CheckType.settings",
    "HttpRoute.async_endpoint",
    "HttpRoute.endpoint",
    "HttpRoute.lifespan",
    "PluginTasks.create_task",
    "PluginTasks.supervise",
    "Settings.__post_init__",
    "WatchHandler.close",
]


def all_functions() -> list[str]:
    """Return the names of the hooks, and of the functions in whatever the hooks return."""
    found = {*HOOKS, *UNDECLARED}
    for hook in HOOKS:
        for kind in typing.get_args(typing.get_type_hints(getattr(hooks, hook))["return"]):
            found.update(_functions_of(kind))
    return sorted(found)


def _functions_of(kind: Any) -> Iterator[str]:
    if getattr(kind, "_is_protocol", False):
        methods = (name for name, _ in inspect.getmembers(kind, inspect.isfunction))
        yield from (f"{kind.__name__}.{name}" for name in methods if not name.startswith("_"))
    elif isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        for field in msgspec.structs.fields(kind):
            for function in filter(_is_function, _alternatives(field.type)):
                yield f"{kind.__name__}.{field.name}"
                for result in _alternatives(typing.get_args(function)[1]):
                    if _is_function(result):
                        yield f"{kind.__name__}.__call__"
                    yield from _functions_of(result)


def _alternatives(kind: Any) -> tuple[Any, ...]:
    return typing.get_args(kind) if isinstance(kind, UnionType) else (kind,)


def _is_function(kind: Any) -> bool:
    return typing.get_origin(kind) is Callable


def name_of(function: str) -> str:
    """The name of the plugin in which a function fails, and of each of its contributions."""
    return "".join(each for each in function.lower() if each.isalpha())


def failing_plugin(function: str, make_error: Callable[[], BaseException]) -> ModuleType:
    """Return a plugin with only the hooks that lead to `function`, which raises."""

    def fail() -> None:
        raise make_error()

    return plugin_with(function, fail)


def plugin_with(function: str, body: Callable[[], object]) -> ModuleType:
    """Return a plugin with only the hooks that lead to `function`, which returns `body()`."""
    name = name_of(function)
    plugin = ModuleType(name)

    def implement(hook: str, implementation: Callable[..., Any]) -> None:
        setattr(plugin, hook, hooks.hookimpl(implementation))

    def fail(*arguments: Any) -> Any:
        return body()

    async def fail_soon(*arguments: Any) -> Any:
        return body()

    class Settings(msgspec.Struct):
        value: int = 0

    class BrokenSettings(Settings):
        def __post_init__(self) -> None:
            fail()

    implement("registry_settings", lambda: Settings)
    if function == "Settings.__post_init__":
        implement("registry_settings", lambda: BrokenSettings)
    elif function in HOOKS:
        is_async = inspect.iscoroutinefunction(getattr(hooks, function))
        implement(function, (lambda: fail_soon()) if is_async else (lambda: fail()))
    elif function.startswith("PluginTasks."):
        implement("registry_start", lambda context: _start_task(function, context, fail_soon))
    else:
        owner, _, method = function.partition(".")

        def either(own: str, failing: Any, working: Any = lambda *_: None) -> Any:
            return failing if method == own else working

        settings = BrokenSettings if method == "settings" else Settings
        hook, contribution = _contribution(owner, name, settings, either, fail, fail_soon)
        implement(hook, lambda: [contribution])
    return plugin


def _start_task(function: str, context: hooks.PluginContext, fail_soon: Any) -> None:
    if function == "PluginTasks.supervise":
        context.tasks.supervise(fail_soon, name="work")
    else:
        context.tasks.create_task(fail_soon())


async def _nothing(*arguments: Any) -> None:
    return None


def _contribution(
    owner: str, name: str, settings: type, either: Any, fail: Any, fail_soon: Any
) -> tuple[str, object]:
    """Return a hook and its contribution. `either` selects `fail` for the one failing method."""

    class Runner:
        run = either("run", fail, lambda self: hooks.CheckResult("passing"))
        close = either("close", fail)
        __call__ = either("__call__", fail)

    class Following(Runner):
        follow = fail_soon

    class Server:
        start = either("start", fail_soon, _nothing)
        run = either("run", fail_soon, _nothing)
        drain = either("drain", fail_soon, _nothing)
        stop = either("stop", fail_soon, _nothing)
        configure = either("configure", fail)

    async def watch(*arguments: Any) -> AsyncIterator[Any]:
        yield fail()

    @asynccontextmanager
    async def lifespan(app: object) -> AsyncIterator[None]:
        yield fail()

    runner = either("follow", Following, Runner)
    create = either("create", fail, lambda *_: runner())
    endpoint = either("endpoint", fail, either("async_endpoint", fail_soon, PlainTextResponse))
    mount = Mount(f"/v1/{name}", Starlette(lifespan=lifespan))
    check_type = OpenCheckType(key=name, type_name=name, settings=settings, create=create)
    front_end = hooks.FrontEnd(name=name, create=either("create", fail, lambda _: Server()))
    contributions = {
        "registry_calls": hooks.CallHandler(name=name, request=int, response=int, answer=fail_soon),
        "registry_change_sinks": hooks.ChangeSink(name=name, deliver=fail_soon),
        "registry_check_types": check_type,
        "registry_cli_commands": hooks.CliCommand(name=name, help="", configure=fail, run=fail),
        "registry_definition_sources": hooks.DefinitionSource(suffix=f".{name}", load=fail),
        "registry_discovery_providers": hooks.DiscoveryProvider(
            name=name, discover=fail, validate=fail
        ),
        "registry_front_ends": front_end,
        "registry_http_routes": hooks.HttpRoute(
            either("lifespan", mount, Route(f"/v1/{name}", endpoint))
        ),
        "registry_key_services": hooks.KeyService(name=name, wrap=fail, unwrap=fail_soon),
        "registry_kv_validators": hooks.KvValidator(name=name, prefix=name, validate=fail),
        "registry_leader_tasks": hooks.LeaderTask(name=name, run=fail_soon),
        "registry_login_types": hooks.LoginType(
            name=name,
            value_names=either("value_names", fail, lambda config: []),
            verify=either("verify", fail, lambda *_: hooks.LoginClaims()),
            probe=either("probe", fail_soon),
        ),
        "registry_rollout_judges": hooks.RolloutJudge(name=name, judge=fail_soon),
        "registry_self_checks": hooks.SelfCheck(name=name, run=fail_soon),
        "registry_server_protocols": hooks.ServerProtocol(first_byte=FIRST_BYTE, serve=fail_soon),
        "registry_service_sources": hooks.ServiceSource(name=name, watch=watch),
        "registry_service_transforms": hooks.ServiceTransform(name=name, transform=fail),
        "registry_ui_panels": hooks.UiPanel(slug=name, title=name, render=fail),
        "registry_watch_handlers": hooks.WatchHandler(key=name, settings=settings, create=create),
    }
    kind = getattr(
        hooks, {"CheckRunner": "CheckType", "FrontEndServer": "FrontEnd"}.get(owner, owner)
    )
    for hook, contribution in contributions.items():
        if isinstance(contribution, kind):
            return hook, contribution
    raise AssertionError(f"add a failing {owner} to {__file__}, and a way to call it to its test")
