"""The plugin `spring-refresh`. It is separate, so that it runs only where it has settings."""

from registry.hooks import LeaderTask, PluginContext, hookimpl
from registry.plugin_api import Rule

from .settings import RefreshSettings


async def _refresh(context: PluginContext[RefreshSettings], term: int) -> None:
    from .refresher import Refresher  # imported here: only a leader with settings loads httpx

    await Refresher(context).run()


@hookimpl
def registry_settings() -> type[RefreshSettings]:
    return RefreshSettings


@hookimpl
def registry_permissions() -> list[Rule]:
    return [Rule("key", "read", prefix="config/"), Rule("service", "read"), Rule("node", "read")]


@hookimpl
def registry_leader_tasks() -> list[LeaderTask]:
    return [LeaderTask(name="spring-refresh", run=_refresh)]
