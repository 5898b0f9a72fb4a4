"""Mirrors the Services of Kubernetes into the catalog, with readiness as health.

On the leader, `watcher` follows the API, `instances` derives what the catalog should have, and
`mirror` writes the differences.
"""

import asyncio
from dataclasses import dataclass, field

from registry.hooks import Finding, LeaderTask, PluginContext, SelfCheck, hookimpl
from registry.plugin_api import Rule, task_group

from .names import Names
from .settings import Settings


@dataclass
class _State:
    reloaded: asyncio.Event = field(default_factory=asyncio.Event)  # set when the settings change
    names: Names | None = None  # of the latest mirror


async def _lead(context: PluginContext, term: int) -> None:
    from .mirror import start_mirror  # imported here: it loads the client library

    state: _State = context.state
    while True:
        state.reloaded.clear()
        mirror = await start_mirror(context)
        state.names = mirror.names
        async with task_group() as group:
            running = group.create_task(mirror.run())
            await state.reloaded.wait()
            running.cancel()


async def _check_names(context: PluginContext) -> list[Finding]:
    state: _State = context.state
    return list(state.names.findings()) if state.names else []


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_permissions() -> list[Rule]:
    # Write on all nodes, because the plugin removes its old node when the setting `node` changes.
    return [Rule("node", "write"), Rule("service", "write")]


@hookimpl
async def registry_start(context: PluginContext) -> _State:
    context.metrics.describe("api_errors", "errors", "Failed requests to the Kubernetes API.")
    return _State()


@hookimpl
async def registry_settings_changed(context: PluginContext) -> None:
    context.state.reloaded.set()


@hookimpl
def registry_leader_tasks() -> list[LeaderTask]:
    return [LeaderTask(name="mirror", run=_lead)]


@hookimpl
def registry_self_checks() -> list[SelfCheck]:
    return [SelfCheck(name="kubernetes-names", run=_check_names, where="leader")]
