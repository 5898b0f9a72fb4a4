"""Registers each IPv4 address of an external host name as an instance of a service.

    registry agent -dev -plugin-dir examples/plugins \\
        -hcl 'plugins { settings { dns_services { hosts { db = "db.example.com:5432" } } } }'

So a managed database, whose addresses change and which runs no agent, is found like any other
service. Configure it on one agent. While a name cannot be resolved, its last addresses stay, with a
warning.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Annotated

import dns.asyncresolver
import dns.exception
import msgspec
from msgspec.structs import replace

from registry.hooks import PluginContext, ServiceSource, SourcedService, hookimpl

HostAndPort = Annotated[str, msgspec.Meta(pattern=r"^[\w.-]+:\d{1,5}$")]


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    hosts: dict[str, HostAndPort]  # by the name of the service
    nameserver: HostAndPort | None = None  # an IPv4 address; None: those of /etc/resolv.conf
    interval_s: Annotated[float, msgspec.Meta(gt=0)] = 30.0  # DNS does not announce changes


async def instances(
    context: PluginContext[Settings], name: str, before: Sequence[SourcedService]
) -> list[SourcedService]:
    settings = context.settings
    resolver = dns.asyncresolver.Resolver(configure=settings.nameserver is None)
    if settings.nameserver:
        address, port = settings.nameserver.split(":")
        resolver.port = int(port)
        resolver.nameservers = [address]
    host, port = settings.hosts[name].split(":")
    try:
        addresses = sorted(each.address for each in await resolver.resolve(host, "A"))
    except dns.exception.DNSException as error:
        context.logger.warning("cannot resolve host=%s error=%s", host, error)
        kept = (each for each in before if each.name == name)
        return [replace(each, status="warning", output=str(error)) for each in kept]
    return [
        SourcedService(name=name, id=f"{name}-{each}", address=each, port=int(port))
        for each in addresses
    ]


async def watch(
    context: PluginContext[Settings], listed: Sequence[SourcedService]
) -> AsyncIterator[Sequence[SourcedService]]:
    while True:
        settings = context.settings
        found = await asyncio.gather(*(instances(context, name, listed) for name in settings.hosts))
        listed = [instance for each in found for instance in each]
        yield listed
        await asyncio.sleep(settings.interval_s)


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_service_sources() -> list[ServiceSource]:
    return [ServiceSource(name="dns", watch=watch)]
