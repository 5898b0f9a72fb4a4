"""Mistakes in a check plugin, a watch handler and a task, which `make types` must find.

This code never runs. Each `type: ignore` names the error that mypy must report on its line, and
strict mypy fails on an unused comment. The lambdas take their types from the hooks alone.
"""

from collections.abc import Callable

import msgspec

from registry.hooks import (
    CheckResult,
    CheckRunner,
    CheckTarget,
    CheckType,
    LeaderTask,
    PluginContext,
    RouteState,
    WatchData,
    WatchHandler,
    hookimpl,
)


class Disk(msgspec.Struct):
    path: str


def runner(path: str, detail: object) -> CheckRunner:
    raise NotImplementedError


def handler(path: str, detail: object) -> Callable[[int, bytes], None]:
    raise NotImplementedError


@hookimpl
def registry_check_types() -> list[CheckType[Disk]]:
    return [
        CheckType(
            key="misspelt",
            type_name="misspelt",
            settings=Disk,
            create=lambda disk, check: runner(
                disk.pth,  # type: ignore[attr-defined]
                check.nmae,  # type: ignore[attr-defined]
            ),
        ),
        CheckType(key="a", type_name="a", settings=Disk, create=runner),  # type: ignore[arg-type]
    ]


@hookimpl
def registry_watch_handlers() -> list[WatchHandler[Disk]]:
    return [
        WatchHandler(
            key="misspelt",
            settings=Disk,
            create=lambda disk, watch: handler(
                disk.pth,  # type: ignore[attr-defined]
                watch.servcie,  # type: ignore[attr-defined]
            ),
        ),
        WatchHandler(key="a", settings=Disk, create=handler),  # type: ignore[arg-type]
    ]


class Pinging:
    async def run(self, target: CheckTarget) -> CheckResult:
        return CheckResult("passing", target.host)  # type: ignore[attr-defined]


def targets_and_data_have_types() -> tuple[CheckType[str], WatchHandler[str]]:
    def handle(index: int, data: WatchData) -> None:
        print(data.instances[0].service.prot)  # type: ignore[attr-defined]

    check = CheckType(key="a", type_name="a", settings=str, create=lambda *_: Pinging())
    return check, WatchHandler(key="a", settings=str, create=lambda *_: handle)


def a_union_is_no_mistake() -> WatchHandler[str | Disk]:
    return WatchHandler(key="a", settings=str | Disk, create=lambda given, _: handler("", given))


async def lead(context: PluginContext[Disk], term: int) -> None:
    runner(context.settings.pth, term)  # type: ignore[attr-defined]


def a_typed_context_is_no_mistake() -> LeaderTask:
    return LeaderTask(name="a", run=lead)


def serve(state: RouteState[Disk]) -> None:
    runner(state.context.settings.pth, state)  # type: ignore[attr-defined]


def a_misspelt_status() -> CheckResult:
    return CheckResult("pasing")  # type: ignore[arg-type]
