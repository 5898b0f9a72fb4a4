"""Registers the containers of Docker as services of this agent, by their labels.

`engine` follows Docker's events, and `instances` turns one container into its service instances.
`lifecycle` decides when these instances are listed.
"""

from collections.abc import AsyncIterator, Sequence

from registry.hooks import PluginContext, ServiceSource, SourcedService, hookimpl

from .settings import Settings


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
async def registry_start(context: PluginContext) -> object:
    from .engine import Follower  # imported here: only an agent with settings loads httpx

    follower = Follower(context)
    follower.start()
    return follower


@hookimpl
async def registry_settings_changed(context: PluginContext) -> None:
    context.state.start()


def _watch(
    context: PluginContext, current: Sequence[SourcedService]
) -> AsyncIterator[Sequence[SourcedService]]:
    lists: AsyncIterator[Sequence[SourcedService]] = context.state.lists(current)
    return lists


@hookimpl
def registry_service_sources() -> list[ServiceSource]:
    return [ServiceSource(name="containers", watch=_watch)]
