"""Converts long lists from JSON to MessagePack in slices, so that other work is not delayed."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final
from weakref import WeakValueDictionary

from registry.plugin_api import RelayedResponse

from .. import codec

Change = Callable[[Any], Any]

#: The conversion of a list pauses after this time, so that the agent's thread can run.
_SLICE_S: Final = 0.001

#: Larger bodies do not share a conversion, because comparing them would take more than a few
#: milliseconds.
_SHARED_BYTES_MAX: Final = 4 << 20


@dataclass(frozen=True, slots=True)
class Rows:
    """A list whose items are already in MessagePack. `encoded` inserts it into a reply."""

    count: int
    data: bytearray


def encoded(value: Any) -> Iterator[bytes | bytearray]:
    """Encode a reply as MessagePack, in chunks. `Rows` within it are inserted as they are."""
    if isinstance(value, Rows):
        yield codec.packer().pack_array_header(value.count)
        yield value.data
    elif isinstance(value, dict) and _has_rows(value):
        yield codec.packer().pack_map_header(len(value))
        for name, item in value.items():
            yield codec.encode(name)
            yield from encoded(item)
    else:
        yield codec.encode(value)


def _has_rows(struct: dict[str, Any], levels: int = 2) -> bool:
    return any(
        isinstance(each, Rows) or (levels > 1 and isinstance(each, dict) and _has_rows(each, 1))
        for each in struct.values()
    )


def unchanged(row: Any) -> Any:
    return row


async def paced[T](items: Iterable[T]) -> AsyncIterator[T]:
    """Yield the items, and pause whenever the caller has worked on them for `_SLICE_S`."""
    began_s = time.perf_counter()
    for item in items:
        yield item
        if time.perf_counter() - began_s > _SLICE_S:
            await asyncio.sleep(_SLICE_S)
            began_s = time.perf_counter()


async def encode_rows(items: Iterable[Any], change: Change) -> Rows:
    """Encode JSON items as MessagePack. `change` edits each item, or returns None to omit it."""
    packer = codec.packer()
    data = bytearray()
    count = 0
    async for item in paced(items):
        if (row := change(codec.from_json(item))) is not None:
            data += packer.pack(row)
            count += 1
    return Rows(count, data)


@dataclass
class _Conversion:
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    rows: Rows | None = None


#: The list conversions in progress, so that calls with equal responses can share the result.
_conversions: WeakValueDictionary[Hashable, _Conversion] = WeakValueDictionary()


async def rows_of(response: RelayedResponse, change: Change) -> Rows:
    """Convert a response's list.

    Equal responses share one conversion, since a write wakes many watchers at once.
    """
    if sum(map(len, response.parts)) > _SHARED_BYTES_MAX:
        return await encode_rows(response.items(), change)
    key = asyncio.get_running_loop(), change, *response.parts
    conversion = _conversions.setdefault(key, _Conversion())
    async with conversion.lock:  # if the call that converts is cancelled, the next call starts over
        if conversion.rows is None:
            conversion.rows = await encode_rows(response.items(), change)
        return conversion.rows
