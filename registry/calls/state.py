"""Reads and writes of the replicated state."""

import time
from typing import Annotated, Any, override

import msgspec

from registry.acl.filtered_results import Filtered
from registry.calls.base import CallTarget, LeaderCall, decode, encode
from registry.enums import ReadMode
from registry.runtime.background import in_background
from registry.runtime.write_outcome import has_written
from registry.state.acl.declarations import servers_only
from registry.state.base import Command, Query, ReadOptions, ReadResult, Refused
from registry.state.lists.memory import PAGE_MEMORY
from registry.state.lists.pages import Pages
from registry.state.machine import encode_command, encode_query
from registry.state.results import decode_result, encoded_value, pages_decoder
from registry.state.txn import value_writes
from registry.values.fields.levels import Advisory

WRITE = "write"
READ = "read"
READ_ON = "read-on"
#: The RPC methods with which an agent subscribes to query results and fetches their updates
#: (`registry.server.views.messages`).
FOLLOW, NEXT = "views-follow", "views-next"

#: Values above this size take some milliseconds to decode, so they are decoded in the background.
LONG_BYTES = 1 << 20

#: Added to the timeout of a read whose answer may come in pages, and so may be very long.
LONG_READ_S = 30.0


class WriteCall(msgspec.Struct, frozen=True, array_like=True):
    """The body of a `CommandCall`."""

    hop: int
    command: bytes


class CommandCall[T](LeaderCall[T | Refused], frozen=True, kw_only=True):
    """Makes a server execute a command. The answer is the result of the command."""

    method = WRITE
    authorize = servers_only  # unused: the command's own `authorize` applies

    command: Command[T]

    @property
    @override
    def repeatable(self) -> bool:
        return self.command.repeatable

    @property
    @override
    def takes_s(self) -> float:
        """The command's own extra time, plus one second for each MiB of KV values."""
        size = sum([len(each.value) for each in value_writes(self.command)])
        return self.command.takes_s + (size >> 20)

    @override
    async def send(self, target: CallTarget) -> T | Refused:
        body = encode(WriteCall(self.hop, encode_command(self.command)))
        answer = await target.call(WRITE, body)
        has_written.set(True)
        return decode_result(type(self.command), answer)


class ReadCall(msgspec.Struct, frozen=True, array_like=True):
    """The body of a `QueryCall`."""

    hop: int
    query: bytes
    options: ReadOptions


class ReadAnswer(msgspec.Struct, frozen=True, array_like=True):
    """A `ReadResult` with its value encoded.

    If `handle` is above 0, the value is long: the caller fetches its pages with `READ_ON`.
    """

    index: int
    known_leader: bool
    last_contact_ms: int
    mode: ReadMode
    value: bytes
    handle: int = 0
    filtered: Filtered = Filtered.NO
    #: Whether the value is a list whose pages the caller may cache (`Pages.is_shared`).
    is_shared: Annotated[bool, Advisory] = False


class ReadOnCall(msgspec.Struct, frozen=True, array_like=True):
    """Requests the next pages of a long answer. An empty answer marks the end."""

    handle: int


class QueryCall[T](LeaderCall[ReadResult[T]], frozen=True, kw_only=True):
    """Makes a server answer a query. A blocking query waits on that server.

    If the call is retried, the time already waited is subtracted from the query's wait time.
    """

    method = READ
    authorize = servers_only  # unused: the query's own `authorize` applies

    query: Query[T]
    options: ReadOptions
    asked_at_s: float = msgspec.field(default_factory=time.monotonic)

    @property
    @override
    def repeatable(self) -> bool:
        return self.query.repeatable

    @property
    @override
    def takes_s(self) -> float:
        waits_s = self.options.wait_ms / 1000 if self.options.min_index else 0.0
        return waits_s + (LONG_READ_S if self.options.takes_pages else 0.0)

    def options_left(self) -> ReadOptions:
        """The read options, with `wait_ms` reduced by the time that has already passed."""
        passed_ms = int((time.monotonic() - self.asked_at_s) * 1000)
        return msgspec.structs.replace(
            self.options, wait_ms=max(0, self.options.wait_ms - passed_ms)
        )

    @override
    async def send(self, target: CallTarget) -> ReadResult[T]:
        options = msgspec.structs.replace(self.options_left(), takes_pages=True)
        body = encode(ReadCall(self.hop, query := encode_query(self.query), options))
        answer = decode(await target.call(READ, body), ReadAnswer)
        kind = type(self.query)
        value: Any  # a `T`, or its pages if the options ask for them
        if answer.handle or (answer.is_shared and self.options.takes_pages):
            pages = Pages(pages_decoder(kind), await _pieces(target, answer))
            if answer.is_shared and self.options.takes_pages:
                pages.is_shared = True
                PAGE_MEMORY.note_list(query, pages.size)
            value = pages if self.options.takes_pages else await pages.read_all()
        elif len(answer.value) > LONG_BYTES:
            value = await in_background(lambda throttle: decode_result(kind, answer.value))
        else:
            value = decode_result(kind, answer.value)
        return ReadResult(
            index=answer.index,
            value=value,
            known_leader=answer.known_leader,
            last_contact_ms=answer.last_contact_ms,
            mode=answer.mode,
            filtered=answer.filtered,
        )


async def _pieces(target: CallTarget, answer: ReadAnswer) -> list[bytes]:
    if not answer.handle:
        return [encoded_value(answer.value)]
    pieces: list[bytes] = []
    call = encode(ReadOnCall(answer.handle))
    while part := decode(await target.call(READ_ON, call), list[bytes]):
        pieces += part
    return pieces
