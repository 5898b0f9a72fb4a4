"""One stream of a service's health: a snapshot of the instances, and then their changes.

A client agent builds a list from these events, and answers its own callers from that list. It
reports no error if the list is incomplete: the list is empty until a snapshot ends, and outdated
while there is no stream. Hence three rules:

- A reset, which empties the list, is sent only if needed, and together with its snapshot.
- No stream ends with the status ABORTED, which also resets the list.
- A server whose state may be outdated ends its streams.
"""

import asyncio
import time
from collections.abc import Iterator
from typing import Any, Final

from ..methods.call import Call, CallError
from ..methods.catalog import service_name
from .listing import Listing
from .schema import Subscribe, event
from .transport import Send

#: The HTTP path for each topic. The other topics are used only within Consul's servers.
_PATHS: Final = {1: "/v1/health/service/", 2: "/v1/health/connect/"}

_FILTERED: Final = {"x-consul-results-filtered-by-acls", "x-registry-results-may-be-filtered"}

#: The `wait` parameter of one blocking query. Changed ACL rules and a lost leader are noticed only
#: when the wait ends.
WAIT_S = 30.0

#: A server that has had no contact with a leader for this long stops answering from its own state.
_STALE_S_MAX: Final = 5

#: The minimum lifetime of a stream that has sent an event. A client reconnects at once after such a
#: stream, so shorter streams would make it spin.
RETRY_S = 1.0

#: Clients refuse a message of more than 4 MiB.
BATCH_BYTES_MAX = 1 << 20


async def subscribe(call: Call, body: bytes, send: Send) -> None:
    """Send events until a read fails. Raises `CallError`."""
    request = Subscribe.FromString(body)
    # Older clients put the subject's fields into the request itself.
    subject = request.subject if request.HasField("subject") else request
    if request.topic not in _PATHS or not subject.name:
        raise CallError("only the health of a named service is streamed", 400)
    call = call.having(
        ServiceName=subject.name,
        Token=request.token,
        Datacenter=request.datacenter,
        Namespace=subject.namespace,
        Partition=subject.partition,
        PeerName=subject.peer,
    )
    await _Subscription(call, _PATHS[request.topic], request.index, send).run()


class _Subscription:
    def __init__(self, call: Call, path: str, index: int, send: Send) -> None:
        self._call = call
        self._path = path
        self._send = send
        #: The index of the instance list that the client has, or 0 if it has no list yet.
        self._index = index
        self._listing = Listing()
        self._has_sent = self._is_filtered = False

    async def run(self) -> None:
        retry_at_s = time.monotonic() + RETRY_S
        try:
            await self._send_snapshot()
            while True:
                await self._send_changes()
        except CallError as error:
            if self._has_sent or error.status == 429 or error.status >= 500:
                await asyncio.sleep(retry_at_s - time.monotonic())
                await self._prevent_backoff()
            raise

    async def _send_snapshot(self) -> None:
        index, events = await self._read()
        self._has_sent = True
        if index == self._index and not self._is_filtered:
            # The client is already at this index, so none of its instances needs removing. Resend
            # the instances without a reset.
            await self._send(list(_batches(events, index, index)))
            return
        reset = [event(resets=True)] if self._index else []
        await self._send([*reset, *_batches(events), event(index=index, ends_snapshot=True)])
        self._index = index

    async def _send_changes(self) -> None:
        index, events = await self._read(MinQueryIndex=self._index, MaxQueryTime=int(WAIT_S * 1e9))
        if events or index != self._index:
            await self._send(list(_batches(events, self._index, index)))
        self._index = index

    async def _prevent_backoff(self) -> None:
        """Send an event that changes nothing, so that the client reconnects quickly.

        After a stream without events, a client pauses for up to a minute, and reports no error.
        """
        if not self._has_sent:
            content: dict[str, Any] = {"batch": {}} if self._index else {"ends_snapshot": True}
            await self._send([event(index=self._index, **content)])

    async def _read(self, **options: Any) -> tuple[int, list[bytes]]:
        """Return the index and the events since the last read."""
        call = self._call
        name = service_name(self._call)
        # Limit staleness only if the client has a list. Stale data is better than none.
        if self._index:
            options["MaxStaleDuration"] = _STALE_S_MAX * 10**9
        with call.caller.memory.step():
            reply = await call.having(AllowStale=True, **options).get(self._path, name)
            if reply.meta["Index"] < self._index:
                # Either this server lags, or the state was replaced. Only the leader can tell
                # which.
                reply = await call.get(self._path, name)
            self._listing, events = await self._listing.next(reply.response)
        self._is_filtered = not _FILTERED.isdisjoint(reply.response.headers)
        return max(reply.meta["Index"], 1), events


def _batches(events: list[bytes], old_index: int = 0, index: int = 0) -> Iterator[bytes]:
    """Pack events into batch messages of limited size.

    Only the last batch carries the new index, so the client wakes its blocking queries only once it
    has all events.
    """
    start = size = 0
    for at, each in enumerate(events):
        if size and size + len(each) > BATCH_BYTES_MAX:
            yield event(index=old_index, batch={"events": events[start:at]})
            start = at
            size = 0
        size += len(each)
    yield event(index=index, batch={"events": events[start:]})
