"""Keeps the services of this node equal to the lists of the plugins' service sources.

The services are stored like registrations over HTTP, together with the name of their source. So a
restart keeps the last list, and shows which services have lost their source.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from functools import partial
from itertools import batched

from registry.agent.local.change_queue import GROUP_MAX
from registry.agent.local.definition_records import listed_check
from registry.agent.local.state import LocalState
from registry.agent.records import Listing
from registry.config.definition_rules import DefinitionRefused, validate_service
from registry.errors import Rejected
from registry.hooks import SourcedService
from registry.values.catalog import SERVERS_SERVICE_ID, fold
from registry.values.definitions import ServiceDefinition
from registry.values.text.quote import quote


class SourcedServices:
    """Implements `registry.plugins.service_sources.ServiceLists`."""

    def __init__(self, local: LocalState) -> None:
        self._local = local
        #: Serializes applying a source's list of services and removing sources.
        self._lock = asyncio.Lock()
        self._sources: Collection[str] = ()

    async def listed(self, source: str) -> list[SourcedService]:
        return [each.service for each in self._listings() if each.source == source]

    async def replace(
        self, source: str, services: Sequence[SourcedService], unchanged: Collection[str]
    ) -> list[str]:
        async with self._lock:
            if source not in self._sources:
                return []  # the source was removed while this list was on its way
            had = {fold(each.service_id): each for each in await self.listed(source)}
            wanted: dict[str, SourcedService] = {}
            errors = []
            for each in services:
                if (key := fold(each.service_id)) in wanted:
                    errors.append(f"service {quote(each.service_id)}: this id is listed twice")
                else:
                    wanted[key] = each
            staying = {*wanted, *map(fold, unchanged)}
            changed = (each for key, each in wanted.items() if had.get(key) != each)
            gone = (each for key, each in had.items() if key not in staying)
            errors += await _in_groups(self._add, (Listing(source, each) for each in changed))
            await _in_groups(self._remove, (Listing(source, each) for each in gone))
        return errors

    async def keep_only(self, sources: Collection[str]) -> None:
        async with self._lock:
            self._sources = sources
            orphans = [each for each in self._listings() if each.source not in sources]
            await _in_groups(self._remove, orphans)

    def _listings(self) -> list[Listing]:
        return [each.listing for each in self._local.services.values() if each.listing]

    async def _add(self, listing: Listing) -> None:
        given = listing.service
        check = listed_check(given, given.service_id)
        definition = ServiceDefinition(
            id=given.service_id,
            name=given.name,
            address=given.address,
            port=given.port,
            tags=given.tags,
            meta=given.meta,
            checks=(check,) if check else (),
        )
        validate_service(definition)
        authorize = partial(self._validate_owner, listing)
        await self._local.add_listed(definition, listing, authorize)

    async def _remove(self, listing: Listing) -> None:
        authorize = partial(self._validate_owner, listing)
        await self._local.remove_service(listing.service.service_id, authorize=authorize)

    def _validate_owner(self, listing: Listing) -> None:
        """Raise `Rejected` if the service id is in use by anything other than this source."""
        service_id = listing.service.service_id
        if (service := self._local.service(service_id)) is None:
            is_allowed = fold(service_id) != SERVERS_SERVICE_ID
        else:
            is_allowed = service.listing is not None and service.listing.source == listing.source
        if not is_allowed:
            raise Rejected("this id is in use")


async def _in_groups(
    change: Callable[[Listing], Awaitable[None]], listings: Iterable[Listing]
) -> list[str]:
    """Apply `change` in groups that share a disk sync. Return an error text for each refusal."""
    errors: list[str] = []
    for group in batched(listings, GROUP_MAX, strict=False):
        results = await asyncio.gather(*map(change, group), return_exceptions=True)
        for listing, result in zip(group, results, strict=True):
            if isinstance(result, Rejected | DefinitionRefused):
                errors.append(f"service {quote(listing.service.service_id)}: {result}")
            elif result is not None:
                raise result
    return errors
