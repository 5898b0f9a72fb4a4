"""The part of client agents that keeps views current, many times in this process.

Each subscriber has the classes of a real agent and its own address and encrypted connection. It
has no gossip and no front ends.
"""

import asyncio
import time
from collections.abc import Mapping, Sequence

from registry.agent.client_backend import ClientBackend
from registry.agent.views.remote import RemoteViews
from registry.rpc.pool import Pool, RpcPoolSettings
from registry.rpc.security import RpcSecurity
from registry.rpc.stream import Hello
from registry.state.catalog.health import ServiceHealth
from registry.values.telemetry.recorder import NullRecorder

_VIEW_BYTES_MAX = 128 << 20


class Subscriber:
    """One agent that watches the health of services. `tokens` has the token for each one."""

    def __init__(self, name: str, security: RpcSecurity, tokens: Mapping[str, str]) -> None:
        self.tokens = tokens
        recorder = NullRecorder()
        pool = Pool(Hello("dc1", name), RpcPoolSettings(security=security))
        self._backend = ClientBackend(pool, count=recorder.count)
        self._views = RemoteViews(self._backend, _VIEW_BYTES_MAX, recorder)

    async def run(self, servers: Sequence[str]) -> None:
        """Stay subscribed at one of the servers ("ip:port") until cancelled."""
        self._backend.set_servers(servers)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._backend.run())
            await self._views.run()

    async def open_views(self) -> None:
        """Raises RuntimeError if a view is empty or not kept, and what a read raises."""
        for service, token in self.tokens.items():
            view = await self._views.open(ServiceHealth(name=service), token)
            if not view.result.value or not view.use(view.result):
                raise RuntimeError(f"the view of {service} is empty, or is not kept")

    async def learn(self, service: str, output: str) -> float:
        """Return the `time.perf_counter` at which the service's view has a check with `output`."""
        while view := self._views.find(ServiceHealth(name=service), self.tokens[service]):
            instances = view.result.value
            if any(check.output == output for each in instances for check in each.checks):
                return time.perf_counter()
            await view.changed(view.result.index)
        raise RuntimeError(f"the view of {service} was dropped")
