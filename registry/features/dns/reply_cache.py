"""Keeps the replies that were made from views, until their views change."""

from __future__ import annotations

import time
import weakref
from typing import Final

import msgspec
from msgspec.structs import replace

from registry.agent.views.view import View
from registry.features.dns.messages import DnsRequest
from registry.features.dns.records import with_serial
from registry.features.dns.resolver import Reply
from registry.state.base import ReadResult
from registry.values.bounded_dict import BoundedDict

#: Memory of all replies. The least recently used one goes first.
BYTES_MAX: Final = 16 << 20

#: The memory that the objects of an entry and of a record need, besides their bytes.
_ENTRY_BYTES, _RECORD_BYTES = 768, 192

#: One version of a view.
Source = tuple[View, ReadResult]


class _Entry(msgspec.Struct, frozen=True):
    reply: Reply
    # Weak, because the memory of a dropped view or a replaced result counts against no limit.
    view: weakref.ref[View]
    result: weakref.ref[ReadResult]


class ReplyCache:
    """Reusable replies by name, type and token."""

    def __init__(self) -> None:
        self._entries = BoundedDict[tuple[bytes, int, str], _Entry](BYTES_MAX)

    def get(self, request: DnsRequest, token: str) -> tuple[Reply, float] | None:
        """Return the reply and the age of its view in seconds; None if missing or outdated."""
        entry = self._entries.use((request.name.lower(), request.rdtype, token))
        if entry is None:
            return None
        view, result = entry.view(), entry.result()
        if view is None or result is None or not view.use(result):
            return None
        reply = entry.reply
        if reply.authority:  # the SOA record of a negative answer
            (soa,) = reply.authority
            reply = replace(reply, authority=[with_serial(soa, int(time.time()))])
        return reply, view.age_s

    def put(self, request: DnsRequest, reply: Reply, source: Source) -> None:
        """Keep a reply that depends on nothing but `source`."""
        view, result = source
        entry = _Entry(reply, weakref.ref(view), weakref.ref(result))
        key = request.name.lower(), request.rdtype, view.token
        self._entries.put(key, entry, len(request.name) + _size(reply))


def _size(reply: Reply) -> int:
    records = [record for each in reply.answers for record in (each.record, *each.additional)]
    records += [*reply.authority, *reply.additional]
    return _ENTRY_BYTES + sum(_RECORD_BYTES + len(each.owner) + len(each.body) for each in records)
