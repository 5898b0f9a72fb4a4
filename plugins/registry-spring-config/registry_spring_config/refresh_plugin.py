"""The plugin `spring-refresh`. It is separate, so that it runs only where it has settings."""

from __future__ import annotations

from ipaddress import ip_address, ip_network

import msgspec

from registry.hooks import LeaderTask, PluginContext, hookimpl
from registry.plugin_api import Rule


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    #: The networks, such as "10.1.0.0/16", in which the leader asks instances to refresh.
    networks: tuple[str, ...]

    def __post_init__(self) -> None:
        for each in self.networks:
            ip_network(each)  # raises ValueError

    def covers(self, address: str) -> bool:
        return any(ip_address(address) in ip_network(each) for each in self.networks)


async def _refresh(context: PluginContext[Settings], term: int) -> None:
    from .refreshing import Refresher  # imported here: only a leader with settings loads httpx

    await Refresher(context).run()


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_permissions() -> list[Rule]:
    return [Rule("key", "read", prefix="config/"), Rule("service", "read"), Rule("node", "read")]


@hookimpl
def registry_leader_tasks() -> list[LeaderTask]:
    return [LeaderTask(name="spring-refresh", run=_refresh)]
