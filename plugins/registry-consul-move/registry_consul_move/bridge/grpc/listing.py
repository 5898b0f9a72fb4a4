"""The instances of a service as encoded events, and the changes between two such lists.

One write wakes all streams of a service. Those with equal responses share a `Listing`, and only the
instances that have changed are encoded again.
"""

import asyncio
from collections.abc import Hashable
from hashlib import sha256
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary, WeakValueDictionary

import msgspec
from google.protobuf.json_format import ParseDict, ParseError

from registry.plugin_api import RelayedResponse
from registry.values.text.durations import parse_duration

from ..methods.rows import paced
from .schema import Event, event

_DURATIONS: Final = frozenset({"Interval", "Timeout", "DeregisterCriticalServiceAfter", "TTL"})


class _Row(NamedTuple):
    digest: bytes  # SHA-256 of the instance's JSON
    event: bytes


class Listing:
    """The instances of one response, as encoded events. A new listing is empty."""

    def __init__(self) -> None:
        #: Keyed by node and service id. Keys are case-sensitive, as they are in Consul's client.
        self._rows: dict[tuple[str, str], _Row] = {}
        self._changes: WeakKeyDictionary[Listing, list[bytes]] = WeakKeyDictionary()
        self._lock = asyncio.Lock()

    async def next(self, response: RelayedResponse) -> tuple[Listing, list[bytes]]:
        """Return the listing of `response`, and the events that turn `self` into that listing."""
        digest = sha256()
        async for part in paced(response.parts):
            digest.update(part)
        new = _in_use.setdefault((asyncio.get_running_loop(), digest.digest()), Listing())
        async with new._lock:  # if the call that converts is cancelled, the next call starts over
            new._rows = new._rows or await self._rows_of(response)
            if self not in new._changes:
                new._changes[self] = await self._changes_to(new._rows)
            return new, new._changes[self]

    async def _rows_of(self, response: RelayedResponse) -> dict[tuple[str, str], _Row]:
        rows = {}
        async for instance in paced(response.items()):
            key = instance["Node"]["Node"], instance["Service"]["ID"]
            digest = sha256(msgspec.json.encode(instance)).digest()
            old = self._rows.get(key)
            rows[key] = old if old and old.digest == digest else _Row(digest, _addition(instance))
        return rows

    async def _changes_to(self, rows: dict[tuple[str, str], _Row]) -> list[bytes]:
        """Return the events that turn this listing into `rows`.

        Removals come last, so that the client's list is not empty midway.
        """
        added = [row.event async for key, row in paced(rows.items()) if self._rows.get(key) != row]
        return added + [_removal(*key) async for key in paced(self._rows) if key not in rows]


_in_use: WeakValueDictionary[Hashable, Listing] = WeakValueDictionary()


def _addition(instance: dict[str, Any]) -> bytes:
    for record in (instance["Node"], instance["Service"], *instance["Checks"]):
        record["Indexes"] = {"create": record["CreateIndex"], "modify": record["ModifyIndex"]}
    for check in instance["Checks"]:
        definition = check["Definition"]
        for name in _DURATIONS & definition.keys():
            given = definition[name]
            seconds, nanos = divmod(parse_duration(given) if type(given) is str else given, 10**9)
            definition[name] = {"seconds": seconds, "nanos": nanos}
        if header := definition.get("Header"):
            definition["Header"] = {name: {"texts": texts} for name, texts in header.items()}
    try:
        return _encoded(instance)
    except ParseError:
        # Only the proxy settings can nest too deeply. Drop them rather than fail the whole list.
        del instance["Service"]["Proxy"]
        return _encoded(instance)


def _encoded(instance: dict[str, Any]) -> bytes:
    message = ParseDict({"change": {"instance": instance}}, Event(), ignore_unknown_fields=True)
    return bytes(message.SerializeToString())


def _removal(node: str, service_id: str) -> bytes:
    instance = {"Node": {"Node": node}, "Service": {"ID": service_id}}
    return event(change={"removes": True, "instance": instance})
