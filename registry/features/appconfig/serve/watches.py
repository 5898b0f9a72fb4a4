"""The results of an agent's watches of the type `appconfig`, and of keys below `_appconfig/`.

They come from the functions that answer HTTP requests, so a watch sees what a client sees.
"""

import logging
from collections.abc import Sequence
from typing import Final

import msgspec

from registry.agent.caller import Caller
from registry.agent.clock import pause
from registry.agent.watches.sources import WAIT_S
from registry.agent.watches.status import NO_DATA, Results
from registry.api_objects.base import ApiObject
from registry.errors import PermissionDenied
from registry.features.appconfig.serve import kv_view
from registry.features.appconfig.serve.agent_reads import Form, read_configuration
from registry.features.appconfig.serve.plugin_api import no_body, public_configuration
from registry.features.appconfig.serve.reserved_keys import PREFIX
from registry.features.appconfig.serve.sources_query import Selection
from registry.http.api import ApiRequest, HttpError
from registry.http.requests.query_string import parse_query
from registry.runtime.background import in_background
from registry.runtime.single_flight import SingleFlight
from registry.state.base import ReadOptions
from registry.state.kv import KvEntry, KvPair
from registry.values.definitions import WatchDefinition

logger = logging.getLogger("registry.agent")

#: The shortest time between two reads with the same result. Some of Spring's folders never block.
_REPEAT_S: Final = 5.0


class _Waits(SingleFlight):
    """The blocking reads that the watches of one agent share."""


class _Entry(ApiObject, frozen=True):
    key: str
    value: bytes | None
    flags: int
    lock_index: int
    create_index: int
    modify_index: int
    session: str = ""
    key_base64: bytes = b""


async def results(caller: Caller, watch: WatchDefinition) -> Results:
    """Yield the results of a watch. Raises `RegistryError`, also if a read is refused."""
    read = _Values(watch).read if watch.type == "appconfig" else _read_keys
    clock = caller.agent.local.clock
    known = 0
    while True:
        began_s = clock.monotonic()
        index, value, problem = await read(_request(caller, watch, known))
        yield index, value, problem
        if index == known:
            await pause(clock, max(0, began_s + _REPEAT_S - clock.monotonic()))
        known = index if index >= known else 0  # a lower index means that the state was replaced


class _Values:
    """Reads merged values. It names no instance, and so takes no part in rollouts."""

    def __init__(self, watch: WatchDefinition) -> None:
        self._label = watch.label
        self._selection = Selection.parse(watch.app, watch.profiles)
        self._warning = ""

    async def read(self, request: ApiRequest) -> tuple[int, object, str]:
        reading = await read_configuration(request, self._selection, Form())
        made = reading.rendering
        index = reading.index or 1
        if made.status == 403:
            raise PermissionDenied(made.body.decode())
        if made.status != 200:
            return index, NO_DATA, made.body.decode()
        if (warning := reading.result.value.warning) not in ("", self._warning):
            logger.warning("%s watch=%r", warning, self._label)
        self._warning = warning
        return index, public_configuration(reading), ""


async def _read_keys(request: ApiRequest) -> tuple[int, object, str]:
    try:
        response = await kv_view.get(request)
    except HttpError as error:
        if error.status != 422:
            raise
        return _index_in(error.headers), NO_DATA, error.text
    lists = response.pieces or [response.body or b"[]"]
    pairs = await in_background(lambda _: [pair for each in lists for pair in _pairs(each)])
    return _index_in(response.headers), pairs, ""


def _index_in(headers: Sequence[tuple[str, str]]) -> int:
    return int(dict(headers)["X-Consul-Index"])


def _pairs(listed: bytes) -> list[KvPair]:
    return [
        (
            each.key_base64 or each.key.encode(),
            KvEntry(
                value=each.value or b"",
                flags=each.flags,
                session=each.session,
                lock_index=each.lock_index,
                create_index=each.create_index,
                modify_index=each.modify_index,
            ),
        )
        for each in msgspec.json.decode(listed, type=list[_Entry])
    ]


def _request(caller: Caller, watch: WatchDefinition, index: int) -> ApiRequest:
    query = parse_query(b"recurse" if watch.type == "keyprefix" else b"")
    return ApiRequest(
        *(caller, "GET", "", watch.subject.removeprefix(PREFIX), query),
        headers={},
        read_body=no_body,
        options=ReadOptions(
            datacenter=caller.datacenter,
            mode="stale" if watch.stale else "default",
            min_index=index,
            wait_ms=int(WAIT_S * 1000) if index else 0,
        ),
        shared=caller.agent.part(_Waits),
    )
