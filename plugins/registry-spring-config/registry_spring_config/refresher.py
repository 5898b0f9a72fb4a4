"""The leader asks Spring instances to refresh when they run an outdated configuration.

The replicated state alone shows which instances these are, so a new leader continues the work. A
malicious registration must not make the leader send arbitrary requests. So the request has no body
and no token, goes to the instance's own address within `networks`, has a path that ends in
`/refresh`, and follows no redirect.
"""

import asyncio
import re
import socket
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Sequence
from contextlib import aclosing, suppress
from functools import partial
from ipaddress import ip_address
from typing import Final

import httpx

from registry.errors import RegistryError
from registry.hooks import PluginContext
from registry.plugin_api import InstanceHealth, InstanceReport, set_peer_rules, task_group

from .settings import REFRESH_META, RefreshSettings

#: The most applications that are followed. Each takes one of the plugins' shared blocking reads.
APPLICATIONS_MAX: Final = 4096
#: The most concurrent refresh requests per application, and in total.
AT_ONCE, ALL_AT_ONCE = 4, 256
TIMEOUT_S: Final = 30.0
#: The pause before each attempt.
PAUSES_S: Final = (0, 1, 5, 30, 120)
#: The pause between two updates from a watch. It batches the many instance reports after a release.
LINGER_S: Final = 0.5

_PLACE: Final = re.compile(r"(?::([0-9]{1,5}))?((?:/[A-Za-z0-9_-]+){0,4}/refresh)")

#: An instance that needs a refresh: its report, and its (scheme, host, port, refresh path).
_Outdated = tuple[InstanceReport, tuple[str, str, int, str]]


class Refresher:
    def __init__(self, context: PluginContext[RefreshSettings]) -> None:
        self._context = context
        self._api = context.api
        self._slots = asyncio.Semaphore(ALL_AT_ONCE)
        self._transport = httpx.AsyncHTTPTransport(
            verify=set_peer_rules(httpx.create_ssl_context()),
            limits=httpx.Limits(max_keepalive_connections=0),
        )
        context.metrics.describe("requests", "requests", "Refresh requests sent to instances.")
        context.metrics.describe("failures", "attempts", "Failed attempts to refresh an instance.")

    async def run(self) -> None:
        async with self._transport:
            await _for_each(self._applications(), self._follow)

    async def _applications(self) -> AsyncIterator[Collection[str]]:
        names: list[str] = []
        async for listed in self._api.configurations.reported_applications().watch():
            reported = set(listed)
            names = [name for name in dict.fromkeys([*names, *listed]) if name in reported]
            if len(names) > APPLICATIONS_MAX:  # keep the applications that are already followed
                self._context.logger.warning("Only %d applications are refreshed", APPLICATIONS_MAX)
            yield set(names[:APPLICATIONS_MAX])

    async def _follow(self, app: str) -> None:
        await _for_each(
            self._outdated(app), partial(self._refresh, app, asyncio.Semaphore(AT_ONCE))
        )

    async def _outdated(self, app: str) -> AsyncIterator[Collection[_Outdated]]:
        async for reports in self._api.configurations.reports(app).watch():
            old = {(it.node, it.instance): it for it in reports if it.release != it.served_release}
            services = sorted({report.service for report in old.values()})
            instances = [each for name in services for each in await self._instances(name)]
            yield {
                (report, _registered(each))
                for each in instances
                if REFRESH_META in (each.service.meta or ())
                and (report := old.get((each.service.node, each.service.id)))
            }

    async def _instances(self, service: str) -> Sequence[InstanceHealth]:
        # Use a watch for this single read, because it retries through an outage.
        async with aclosing(self._api.health.service(service).watch()) as lists:
            return await anext(lists)

    async def _refresh(self, app: str, slots: asyncio.Semaphore, outdated: _Outdated) -> None:
        report, registered = outdated
        for pause_s in PAUSES_S:
            await asyncio.sleep(pause_s)
            try:
                async with slots, self._slots, asyncio.timeout(TIMEOUT_S):
                    if await self._needs_refresh(app, report):
                        await self._post(*registered)
                return
            except (OSError, httpx.HTTPError, httpx.InvalidURL, RegistryError, ValueError) as error:
                self._context.metrics.count("failures")
                text = "Cannot ask an instance to refresh: node=%s instance=%r error=%.200r"
                self._context.logger.warning(text, report.node, report.instance, error)
                if isinstance(error, ValueError):
                    return

    async def _needs_refresh(self, app: str, report: InstanceReport) -> bool:
        """Whether an instance must refresh, because its configuration differs or it is a canary.

        A canary refreshes in any case, since the rollout waits for its report.
        """
        served = await self._api.configurations.get(
            app,
            report.profiles,
            instance=report.instance,
            node=report.node,
            format="spring",
            masked=True,
        )
        return report.is_canary or served.digest != report.digest

    async def _post(self, scheme: str, host: str, port: int, place: str) -> None:
        """Send the request to refresh. Raises `ValueError` for a target that is not allowed."""
        parts = _PLACE.fullmatch(place)
        if not (parts and 0 < (port := int(parts[1] or port)) < 1 << 16):
            raise ValueError(f"set {REFRESH_META} to /actuator/refresh, or to :PORT/PATH/refresh")
        addresses = await _addresses(host)
        if not (address := next(filter(self._context.settings.covers, addresses), None)):
            raise ValueError(f"{host} is not in plugins.settings.spring-refresh.networks")
        url = httpx.URL(scheme=scheme, host=host, port=port, path=parts[2])
        request = httpx.Request(
            "POST",
            url.copy_with(host=address),  # the checked address: a second look-up could differ
            headers={"Host": url.netloc.decode(), "Content-Type": "application/json"},
            extensions={"sni_hostname": host},
        )
        self._context.metrics.count("requests")
        response = await self._transport.handle_async_request(request)
        await response.aclose()
        if not response.is_success:
            raise ConnectionError(f"{url} has answered with status {response.status_code}")


async def _addresses(host: str) -> list[str]:
    with suppress(ValueError):  # an IP address need not queue behind DNS look-ups
        return [str(ip_address(host))]
    found = await asyncio.to_thread(socket.getaddrinfo, host, None, type=socket.SOCK_STREAM)
    return [str(each[4][0]) for each in found]


def _registered(instance: InstanceHealth) -> tuple[str, str, int, str]:
    service = instance.service
    meta = instance.service.meta or {}
    scheme = "https" if meta.get("secure") == "true" else "http"
    return scheme, service.address or instance.node.address, service.port, meta[REFRESH_META]


async def _for_each[T](
    lists: AsyncIterator[Collection[T]], work: Callable[[T], Coroutine[None, None, None]]
) -> None:
    """Run one `work` task per item in the latest list. Cancel it when its item disappears."""
    tasks: dict[T, asyncio.Task[None]] = {}
    async with task_group() as group:
        async for items in lists:
            for gone in tasks.keys() - items:
                tasks.pop(gone).cancel()
            tasks |= {each: group.create_task(work(each)) for each in items if each not in tasks}
            await asyncio.sleep(LINGER_S)
