"""Mirrors the Services of Kubernetes into the catalog, with readiness as health.

On the leader, `watching` follows the API, `instances` derives what the catalog should have, and
`mirror` writes the differences.
"""

import asyncio

from registry.hooks import LeaderTask, PluginContext, hookimpl
from registry.plugin_api import Rule, task_group

from .settings import Settings


async def _lead(context: PluginContext, term: int) -> None:
    from .mirror import Mirror  # imported here: it loads the client library

    reloaded: asyncio.Event = context.state
    while True:
        reloaded.clear()
        async with task_group() as group:
            mirror = group.create_task(Mirror(context).run())
            await reloaded.wait()
            mirror.cancel()


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_permissions() -> list[Rule]:
    # Write on all nodes, because the plugin removes its old node when the setting `node` changes.
    return [Rule("node", "write"), Rule("service", "write")]


@hookimpl
async def registry_start(context: PluginContext) -> asyncio.Event:
    context.metrics.describe("api_errors", "errors", "Failed requests to the Kubernetes API.")
    return asyncio.Event()  # set when the settings change


@hookimpl
async def registry_settings_changed(context: PluginContext) -> None:
    context.state.set()


@hookimpl
def registry_leader_tasks() -> list[LeaderTask]:
    return [LeaderTask(name="mirror", run=_lead)]
