"""Fetches and keeps the results of the templates' queries."""

from collections.abc import Callable, Collection
from typing import Any, Final

import msgspec

from registry.cli.template.queries import ALL_INSTANCES_PATH, Query, instances_by_service
from registry.client import Client, Response
from registry.errors import PermissionDenied, RegistryError

#: After this many requests for single services in one round, one request fetches all of them.
_SINGLE_SERVICES_MAX: Final = 20
_RESPONSE_S: Final = 60
#: The warnings for a first result that is empty, as it is for a misspelled name.
_NOTHING_YET: Final = {
    "service": "no service with this name is registered yet",
    "prefix": "no key has this prefix yet",
}


class QueryFailed(RegistryError):
    """A query has no result that a file may be made of."""


class Cache:
    """The results by query. A *round* is one `refresh` and the renderings after it."""

    def __init__(self, client: Client, warn: Callable[[str], None]) -> None:
        self.client = client
        self._warn = warn
        self._results: dict[Query, Any] = {}
        self._warned: set[Query] = set()
        self._had_result: set[Query] = set()
        # These two count for one round.
        self._single_services = 0
        self._all_services: dict[str, Any] | None = None

    def get(self, query: Query) -> Any:
        """Return the result, and fetch it if it is not known. Raises `QueryFailed`."""
        if query not in self._results:
            try:
                self._results[query] = self._of_all_services(query) or self._fetch(query)
            except RegistryError as error:
                raise QueryFailed(f"{query}: {error}") from error
            except msgspec.DecodeError as error:
                reason = "the response has no result; is this the address of an agent?"
                raise QueryFailed(f"{query}: {reason}") from error
            is_first_and_empty = query not in self._had_result and not self._results[query]
            if is_first_and_empty and query.kind in _NOTHING_YET:
                self._warn(f"{query}: {_NOTHING_YET[query.kind]}")
            self._had_result.add(query)
        return self._results[query]

    def refresh(self, outdated: Collection[Query]) -> set[Query]:
        """Begin a round. Return the outdated queries whose results have changed, or are unknown."""
        self._single_services = 0
        self._all_services = None
        former = {query: self._results.pop(query) for query in outdated if query in self._results}
        changed = set(outdated)
        for query, result in former.items():
            try:
                if self.get(query) == result:
                    changed.remove(query)
            except QueryFailed:  # in an outage, each further request would wait again
                break
        return changed

    def keep_only(self, queries: Collection[Query]) -> None:
        """Forget all other results, whose changes nobody follows."""
        for query in self._results.keys() - queries:
            del self._results[query]
        self._warned.intersection_update(queries)
        self._had_result.intersection_update(queries)

    def _of_all_services(self, query: Query) -> Any:
        """Return a service's instances from the list of all, or None if it must be asked for."""
        if query.kind != "service":
            return None
        self._single_services += 1
        if self._single_services > _SINGLE_SERVICES_MAX and self._all_services is None:
            response = self._get(ALL_INSTANCES_PATH, {}, (200,))
            # Only a service's own response tells whether some of its instances are hidden.
            self._all_services = {} if response.incomplete else instances_by_service(response.body)
        return (self._all_services or {}).get(query.folded.name)

    def _fetch(self, query: Query) -> Any:
        response = self._get(*query.request, query.statuses)
        result = query.result(response)
        if response.incomplete and not result:
            raise PermissionDenied(f"the result is empty, but {response.incomplete}")
        warning = response.incomplete or response.headers.get("x-registry-warning")
        if warning and query not in self._warned:
            self._warned.add(query)
            self._warn(f"{query}: {warning}")
        return result

    def _get(self, path: str, parameters: dict[str, Any], statuses: tuple[int, ...]) -> Response:
        # A view of the agent could be older than the change that the stream has reported.
        parameters = {**parameters, "consistent": True}
        return self.client.get(path, parameters, accept=statuses, timeout=_RESPONSE_S)
