"""HTTP requests to an issuer, limited in time and size, without redirects or a proxy."""

import asyncio
import ssl
import time
from collections.abc import Mapping
from functools import lru_cache
from typing import Final

import msgspec

from registry.redaction import INVALID_URL
from registry.runtime.network_defaults import trusting_context

FETCH_LIMIT_S: Final = 5.0
DOCUMENT_BYTES_MAX: Final = 512 << 10
#: A change of the system's CA certificates takes effect within this time.
TRUST_TTL_S: Final = 300.0


def trust(ca_cert: str, field: str = "JWKSCACert") -> ssl.SSLContext:
    """Return a TLS context that trusts `ca_cert`, else the system's CAs. Raises `ValueError`."""
    try:
        return trusting_context(ca_pem=ca_cert)
    except ssl.SSLError, TypeError, ValueError:
        raise ValueError(f"'{field}' is not a certificate in PEM format") from None


@lru_cache(64)
def _cached_trust(ca_cert: str, period: float) -> ssl.SSLContext:
    """Cache the TLS context, so that anonymous requests cannot force CAs to be loaded again."""
    return trust(ca_cert)


async def request(
    url: str, ca_cert: str, headers: Mapping[str, str] | None = None, body: str | None = None
) -> tuple[int, bytes]:
    """The status and body of the response to a GET, or with `body` to a POST. Raises `ValueError`.

    Run it in a thread with its own event loop: loading the authorities takes tens of milliseconds.
    """
    import httpx

    method = "GET" if body is None else "POST"
    # Refuse compression: a small compressed response could expand to exhaust the memory.
    headers = {"Accept-Encoding": "identity", **(headers or {})}
    authorities = _cached_trust(ca_cert, time.monotonic() // TRUST_TTL_S)
    document = bytearray()
    try:
        async with (
            httpx.AsyncClient(verify=authorities, trust_env=False) as client,
            asyncio.timeout(FETCH_LIMIT_S),
            client.stream(method, url, headers=headers, content=body) as response,
        ):
            async for chunk in response.aiter_raw():
                document += chunk
                if len(document) > DOCUMENT_BYTES_MAX:
                    raise ValueError(f"the response is longer than {DOCUMENT_BYTES_MAX} bytes")
    except httpx.InvalidURL:
        raise ValueError(INVALID_URL) from None
    except (httpx.HTTPError, OSError) as error:
        raise ValueError(str(error) or type(error).__name__) from error
    return response.status_code, bytes(document)


async def fetch(url: str, ca_cert: str) -> bytes:
    """Like `request`, for a GET that must have the status 200."""
    status, document = await request(url, ca_cert)
    if status != 200:
        raise ValueError(f"the response has status {status}")
    return document


def decoded[T](document: bytes, kind: type[T], title: str) -> T:
    """Decode JSON. Raises `ValueError` with a text that begins "invalid TITLE"."""
    try:
        return msgspec.json.decode(document, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise ValueError(f"invalid {title}: {error}") from None
