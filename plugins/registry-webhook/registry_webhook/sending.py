"""Send changes as signed requests, one after the other.

The registry stores the position up to which changes were delivered. After a failure, a restart or a
change of leader it delivers the later ones again. So this module only has to report reliably
whether the receiver has accepted them: without a 2xx response, it has not.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Iterator, Sequence

import httpx
import msgspec

from registry.acl.permissions import Permissions
from registry.hooks import Change, CursorLost, Origin, PluginContext
from registry.values.leases import leased_service

from .settings import Receiver, Settings
from .signing import SIGNATURE_HEADER, TIMESTAMP_HEADER, sign

logger = logging.getLogger("registry.plugin.webhook")

#: The registry aborts a delivery after 60 s. This lower limit lets the plugin report its progress.
DELIVERY_LIMIT_S = 50.0

#: A request is tried this often before the registry's longer pauses apply.
ATTEMPTS = 3
PAUSE_S = 0.25

#: Maximum size of a request with more than one change; a single change may be larger.
BODY_BYTES_MAX = 1 << 20

#: How much of a response is logged, and how much is read so that the connection can be reused.
SHOWN_BYTES = 200
READ_BYTES_MAX = 65_536

TOO_MANY_REQUESTS, GONE = 429, 410


class DeliveryFailed(Exception):
    """The receiver did not accept the changes; they must be delivered again."""

    def __init__(self, reason: str, status: int = 0) -> None:
        self.status = status  # 0 without a response
        #: Whether a retry a moment later may succeed.
        self.is_temporary = status in (0, TOO_MANY_REQUESTS) or status >= 500
        super().__init__(reason)


class Item(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    """One change in the format for receivers. Bytes are base64, as everywhere in the API."""

    index: int
    sequence: int
    time_ms: int
    kind: str
    key: str
    value: object
    #: The original key, if it is not valid UTF-8.
    key_bytes: bytes = b""
    origin: dict[str, str] | None = None


class Webhook:
    """The change sink of a started plugin. Use it only on the plugin's event loop."""

    def __init__(self, context: PluginContext) -> None:
        self._context = context
        self._sender = self._new_sender()

    def _new_sender(self) -> Sender:
        context = self._context
        context.logger.info("changes are sent url=%s", context.settings.safe_url)
        return Sender(context.settings, context.node_name, context.datacenter)

    async def configure(self) -> None:
        """Apply the current settings."""
        before, self._sender = self._sender, self._new_sender()
        await before.close()

    async def stop(self) -> None:
        await self._sender.close()

    async def deliver(self, changes: Sequence[Change]) -> None:
        """Deliver the changes and return after the receiver has accepted them."""
        permissions = await self._context.api.permissions()
        if readable := [change for change in changes if _is_readable(change, permissions)]:
            await self._sender.send(readable)


def _is_readable(change: Change, permissions: Permissions) -> bool:
    if change.kind == "kv":
        return permissions.allows("key", change.key, "read")
    if change.kind in ("node", "member"):
        names = ("node", change.key), ("service", leased_service(change.key))
        return all(permissions.allows(resource, name, "read") for resource, name in names if name)
    # A deletion does not name its service. A receiver that got only some would keep old instances.
    return change.kind == "reset" or (
        permissions.allows("service", "", "read-all") and permissions.allows("node", "", "read-all")
    )


class Sender:
    """Sends changes with fixed settings."""

    def __init__(self, settings: Settings, node: str, datacenter: str) -> None:
        self._settings = settings
        self._head = b'{"Datacenter":%s,"Node":%s,"Changes":[' % (
            msgspec.json.encode(datacenter),
            msgspec.json.encode(node),
        )
        self._poster = Poster(settings)
        #: The last change accepted by the receiver, since this process started. If a batch fails,
        #: its accepted part is not sent again.
        self._accepted_cursor = (0, -1)

    async def close(self) -> None:
        await self._poster.close()

    async def send(self, changes: Sequence[Change]) -> None:
        """Raises `DeliveryFailed`, or `CursorLost` if the receiver requests the complete state."""
        if changes[0].kind == "reset":
            self._accepted_cursor = (0, -1)
        missing = [each for each in changes if (each.index, each.sequence) > self._accepted_cursor]
        wanted = [each for each in missing if self._wants(each)]
        sent = 0
        try:
            async with asyncio.timeout(DELIVERY_LIMIT_S):
                for batch, body in self._bodies(wanted):
                    await self._poster.post(body)
                    self._accepted_cursor = (batch[-1].index, batch[-1].sequence)
                    sent += len(batch)
        except DeliveryFailed as error:
            if error.status != GONE:
                raise
            raise CursorLost(f"{self._settings.safe_url} requests the complete state") from None
        except TimeoutError:
            reason = f"{sent} of {len(wanted)} changes were accepted within {DELIVERY_LIMIT_S:g} s"
            raise DeliveryFailed(f"{self._settings.safe_url}: {reason}") from None

    def _wants(self, change: Change) -> bool:
        if change.kind == "reset":
            return True
        if change.kind == "kv" and self._settings.prefixes:
            return "kv" in self._settings.kinds and change.key.startswith(self._settings.prefixes)
        return change.kind in self._settings.kinds

    def _bodies(self, changes: Sequence[Change]) -> Iterator[tuple[list[Change], bytes]]:
        """Yield the changes in portions, each with its request body."""
        batch: list[Change] = []
        items: list[bytes] = []
        size = 0
        for change in changes:
            item = encoded(change)
            if batch and (
                len(batch) == self._settings.batch_max or size + len(item) > BODY_BYTES_MAX
            ):
                yield batch, self._body(items)
                batch, items, size = [], [], 0
            batch.append(change)
            items.append(item)
            size += len(item)
        if batch:
            yield batch, self._body(items)

    def _body(self, items: Sequence[bytes]) -> bytes:
        return self._head + b",".join(items) + b"]}"


class Poster:
    """Sends requests to one receiver."""

    def __init__(self, settings: Receiver) -> None:
        self._settings = settings
        self._client = httpx.AsyncClient(
            timeout=settings.timeout_s, trust_env=False, proxy=settings.proxy or None
        )

    async def close(self) -> None:
        await self._client.aclose()

    async def post(self, body: bytes) -> None:
        """Return once the receiver has accepted the body, with a few quick retries."""
        for attempt in range(1, ATTEMPTS + 1):
            try:
                await self._post(body)
            except DeliveryFailed as error:
                if attempt == ATTEMPTS or not error.is_temporary:
                    raise
                logger.debug("request failed, retrying reason=%s", error)
                await asyncio.sleep(PAUSE_S * attempt)
            else:
                return

    async def _post(self, body: bytes) -> None:
        settings = self._settings
        now = int(time.time())
        headers = {
            **settings.headers,
            "content-type": "application/json",
            TIMESTAMP_HEADER: str(now),
        }
        if settings.secret:
            headers[SIGNATURE_HEADER] = sign(settings.secret, now, body)
        try:
            async with (
                asyncio.timeout(settings.timeout_s),
                self._client.stream(
                    "POST", settings.url, content=body, headers=headers
                ) as response,
            ):
                text = await _start_of(response)
        except TimeoutError:
            reason = f"no answer within {settings.timeout_s:g} s"
            raise DeliveryFailed(f"{settings.safe_url}: {reason}") from None
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            reason = str(error) or type(error).__name__
            raise DeliveryFailed(f"{settings.safe_url}: {reason}") from error
        if not response.is_success:
            status = response.status_code
            raise DeliveryFailed(f"{settings.safe_url} answered {status} ({text})", status)


async def _start_of(response: httpx.Response) -> str:
    """Return the start of the response text in one line. Short responses are read to the end."""
    found, count = b"", 0
    async for chunk in response.aiter_raw():
        found += chunk[: SHOWN_BYTES - len(found)]
        count += len(chunk)
        if count > READ_BYTES_MAX:
            break
    return " ".join(found.decode("utf-8", "replace").split())


def encoded(change: Change) -> bytes:
    raw = change.key.encode("utf-8", "surrogateescape")
    key = raw.decode("utf-8", "replace")
    return msgspec.json.encode(
        Item(
            index=change.index,
            sequence=change.sequence,
            time_ms=change.time_ms,
            kind=change.kind,
            key=key,
            value=change.value,
            key_bytes=b"" if key == change.key else raw,
            origin=_shown(change.origin) if change.origin is not None else None,
        )
    )


def _shown(origin: Origin) -> dict[str, str]:
    shown = {"Client": origin.client, "Reason": origin.reason}
    if origin.accessor:
        shown["AccessorID"] = origin.accessor
    return shown | {"Identity": origin.identity} if origin.identity else shown
