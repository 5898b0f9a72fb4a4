"""The RPC handlers of a server: they decode the calls and encode the answers."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sized
from functools import partial
from typing import Any, NoReturn

import msgpack  # type: ignore[import-untyped]
import msgspec

from registry.calls.base import WITH_TOKEN, Call, TokenEnvelope, decode, encode, encode_answer
from registry.calls.datacenters import RelayCall
from registry.calls.dumps import (
    DUMP_CLOSE,
    DUMP_NEXT,
    DumpCall,
    DumpHandle,
    DumpOpened,
    StaleDumpCall,
    StaleDumpOpened,
)
from registry.calls.state import (
    FOLLOW,
    NEXT,
    READ,
    READ_ON,
    WRITE,
    ReadAnswer,
    ReadCall,
    ReadOnCall,
    WriteCall,
)
from registry.errors import Corrupt, NotFound, Overloaded, RemoteProtocolError
from registry.rpc.acceptor import RpcHandler
from registry.rpc.caller import RemoteClient
from registry.rpc.server import RpcServer
from registry.runtime.map_keys import KeyCounter
from registry.runtime.pacing.step_queue import wait_for_slice
from registry.runtime.tasks import shielded
from registry.server.peers.connection_rules import validate_caller
from registry.server.peers.result_cursors import ResultCursors, new_handle
from registry.server.routing import CallRouter, ReadRouter, WriteRouter
from registry.server.views.messages import FollowCall
from registry.server.views.subscriptions import Subscriptions
from registry.state.backup.dump import StateDump
from registry.state.lists.pages import Pages, joined
from registry.state.lists.query import PagedList
from registry.state.machine import decode_command, decode_query
from registry.state.results import encode_envelope, encode_result
from registry.values.sizes import limits

#: A list of at most this size is sent with the response to the read. A longer list is fetched in
#: pages, which costs more calls, but lets the caller reuse its work on the unchanged pages.
INLINE_BYTES_MAX = 32 * 1024

#: How many state dumps one caller may have open. Each holds a snapshot of the store open.
DUMPS_MAX = 4

#: A dump is closed if its next chunk is not requested within this time. The client of a relayed
#: dump may be dead, while the connection from the relaying server stays open.
DUMP_IDLE_S = 60.0

#: Messages up to this size need no check or pacing: they decode in about a millisecond.
_SMALL_BYTES = 4096


async def _validate_content(message: bytes, *, may_write: bool = False) -> None:
    """Check a large message before it is decoded: raise `TooLarge` if it has too many values.

    Large messages queue up for this check, so that they do not starve other requests. Forwarded
    calls are checked too, because without TLS any caller can claim to be a server.

    If the size limit for KV values was raised, only a message with `may_write` gets the higher
    limit.
    """
    if len(message) <= _SMALL_BYTES:
        return
    if not may_write:
        limits.CALL.validate(len(message))
    await wait_for_slice(len(message), may_refuse=True)
    total = 0
    keys = KeyCounter()

    def count(container: Sized) -> Sized:
        nonlocal total
        total += len(container) or 1
        limits.CALL_VALUES.validate(total)
        return container

    most = limits.CALL_VALUES.maximum
    try:
        # Check first that the message is complete: `unpackb` allocates each list at its declared
        # length, so three bytes could claim half a MiB.
        msgspec.msgpack.decode(message, type=msgspec.Raw)
        msgpack.unpackb(
            message,
            raw=True,
            list_hook=count,
            object_pairs_hook=lambda pairs: count(keys.add(pairs)),
            max_array_len=most,
            max_map_len=most,
            strict_map_key=False,  # safe, because the hook builds no map
            ext_hook=_refuse_extension,
            max_ext_len=0,  # refuses timestamps, which bypass `ext_hook`
        )
    except (ValueError, msgspec.DecodeError, RecursionError) as error:
        if "exceeds max_array" in str(error) or "exceeds max_map" in str(error):
            raise limits.CALL_VALUES.error() from None
        raise RemoteProtocolError("the call is not valid MessagePack") from error


def _refuse_extension(code: int, data: bytes) -> NoReturn:
    """No call has MessagePack's extension types, and they are slow to decode."""
    raise ValueError("an extension type")


class _OpenDump:
    """A state dump that threads read chunk by chunk. Closing is deferred while a read runs."""

    def __init__(self, dump: StateDump, on_idle: Callable[[], None]) -> None:
        self._dump = dump
        self._reading: asyncio.Future[bytes] | None = None
        self._start_timer = partial(asyncio.get_running_loop().call_later, DUMP_IDLE_S, on_idle)
        self._timer = self._start_timer()

    async def next(self) -> bytes:
        """The next chunk; empty at the end."""
        if self._reading is not None and not self._reading.done():
            raise RemoteProtocolError("one piece of a snapshot at a time")
        self._timer.cancel()
        self._timer = self._start_timer()
        loop = asyncio.get_running_loop()
        self._reading = loop.run_in_executor(None, next, self._dump.chunks, b"")
        # Shielded, because the thread continues even if the caller is cancelled.
        return await shielded(self._reading)

    def close(self) -> None:
        self._timer.cancel()
        if self._reading is None or self._reading.done():
            self._dump.close()
        else:
            self._reading.add_done_callback(lambda _: self._dump.close())


class ServerCalls:
    """The RPC handlers of one server: for writes, reads, views, dumps and all other calls."""

    def __init__(
        self,
        rpc: RpcServer,
        apply_rate_limit: Callable[[object, str], None],
        write_router: WriteRouter,
        read_router: ReadRouter,
        call_router: CallRouter,
        kinds: Iterable[type[Call[Any]]],
        subscriptions: Subscriptions,
    ) -> None:
        """`kinds` are the types that `call_router` answers."""
        self._rpc = rpc
        self._apply_rate_limit = apply_rate_limit
        self._ask = call_router.ask
        self._writes = write_router
        self._reads = read_router
        self._dumps: dict[RemoteClient, dict[int, _OpenDump]] = {}
        self._cursors = ResultCursors()
        self._subscriptions = subscriptions
        self._handlers: dict[str, Callable[..., Awaitable[bytes]]] = {
            **{kind.method: partial(self._answer, kind) for kind in kinds},
            WRITE: self.write,
            READ: self.read,
            READ_ON: self.read_on,
            FOLLOW: self.follow_views,
            NEXT: self.next_updates,
            DumpCall.method: partial(self.open_dump, DumpCall),
            StaleDumpCall.method: partial(self.open_dump, StaleDumpCall),
            DUMP_NEXT: self.next_of_dump,
            DUMP_CLOSE: self.close_dump,
        }

    def handlers(self) -> Mapping[str, RpcHandler]:
        return {**self._handlers, WITH_TOKEN: self._open_envelope}

    async def _open_envelope(self, caller: RemoteClient, body: bytes) -> bytes:
        sent = decode(body, TokenEnvelope)
        # Refuse nested relays, which could pass from datacenter to datacenter without end.
        if sent.method not in self._handlers or sent.method == RelayCall.method:
            raise self._rpc.unknown_method(sent.method)
        self._rpc.validate_method(caller, sent.method)
        return await self._handlers[sent.method](caller, sent.body, sent.token)

    async def _answer(
        self, kind: type[Call[Any]], caller: RemoteClient, body: bytes, token: str = ""
    ) -> bytes:
        await _validate_content(body, may_write=kind is RelayCall)
        call = kind.from_body(body)
        validate_caller(caller, call, self._rpc.security.rules)
        self._apply_rate_limit(call, "")
        return encode_answer(await self._ask(call, token))

    async def write(self, caller: RemoteClient, body: bytes, token: str = "") -> bytes:
        call = decode(body, WriteCall)
        if call.hop:
            caller.validate_server()
        await _validate_content(call.command, may_write=True)
        try:
            command = decode_command(call.command)
        except Corrupt as error:
            # `Corrupt` would stop the server, but these bytes come from the caller, not from our
            # log.
            raise RemoteProtocolError(str(error)) from error
        self._apply_rate_limit(command, "")
        carry_out = self._writes.write_here if call.hop else self._writes.write
        return encode_result(await carry_out(command, token))

    async def read(self, caller: RemoteClient, body: bytes, token: str = "") -> bytes:
        call = decode(body, ReadCall)
        if call.hop:
            caller.validate_server()
        await _validate_content(call.query)
        try:
            query = decode_query(call.query)
        except Corrupt as error:
            raise RemoteProtocolError(str(error)) from error
        self._apply_rate_limit(query, call.options.mode)
        read = self._reads.here.read if call.hop else self._reads.read
        result = await read(query, msgspec.structs.replace(call.options, takes_pages=True), token)
        value = b""
        handle = 0
        is_shared = False
        if not isinstance(pages := result.value, Pages):
            value = encode_result(result.value)
        else:
            is_shared = pages.is_shared and isinstance(query, PagedList) and query.agents_keep_pages
            if pages.size <= INLINE_BYTES_MAX:
                value = encode_envelope(joined(pages.pieces)) if pages else encode_result([])
                is_shared &= bool(pages)
            else:
                handle = self._cursors.open(caller, pages)
        return encode(
            ReadAnswer(
                result.index,
                result.known_leader,
                result.last_contact_ms,
                result.mode,
                value,
                handle,
                result.filtered,
                is_shared,
            )
        )

    async def read_on(self, caller: RemoteClient, body: bytes, token: str = "") -> bytes:
        """The next pages of a long answer; empty at the end."""
        return encode(self._cursors.fetch(caller, decode(body, ReadOnCall).handle))

    async def follow_views(self, caller: RemoteClient, body: bytes, token: str = "") -> bytes:
        await _validate_content(body)
        added = await self._subscriptions.follow(caller, decode(body, FollowCall))
        return encode(added)

    async def next_updates(self, caller: RemoteClient, body: bytes, token: str = "") -> bytes:
        return encode(await self._subscriptions.next(caller))

    async def open_dump(
        self, kind: type[Call[StateDump]], caller: RemoteClient, body: bytes, token: str = ""
    ) -> bytes:
        await _validate_content(body)
        call = kind.from_body(body)
        validate_caller(caller, call, self._rpc.security.rules)
        if len(self._dumps.get(caller, ())) >= DUMPS_MAX:
            raise Overloaded("too many snapshots are being read by one agent; retry later")
        dump = await self._ask(call, token)
        if caller not in self._dumps:
            self._dumps[caller] = {}
            caller.on_end.append(lambda: self._forget(caller))
        handle = new_handle()
        self._dumps[caller][handle] = _OpenDump(dump, partial(self._close_dump, caller, handle))
        opened = handle, dump.index, dump.term
        return encode(StaleDumpOpened(*opened, dump.stale) if dump.stale else DumpOpened(*opened))

    async def next_of_dump(self, caller: RemoteClient, body: bytes, token: str = "") -> bytes:
        """The next chunk of a state dump; empty at the end."""
        dump = self._dumps.get(caller, {}).get(decode(body, DumpHandle).handle)
        if dump is None:
            raise NotFound("this snapshot is not open any more")
        return await dump.next()

    async def close_dump(self, caller: RemoteClient, body: bytes, token: str = "") -> bytes:
        self._close_dump(caller, decode(body, DumpHandle).handle)
        return b""

    def _close_dump(self, caller: RemoteClient, handle: int) -> None:
        dump = self._dumps.get(caller, {}).pop(handle, None)
        if dump is not None:
            dump.close()

    def _forget(self, caller: RemoteClient) -> None:
        for dump in self._dumps.pop(caller, {}).values():
            dump.close()
