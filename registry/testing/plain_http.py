"""An HTTP client for tests of servers without TLS."""

import ssl

import httpx


def plain_client(base_url: str = "", *, timeout_s: float = 30.0) -> httpx.AsyncClient:
    """Return a client for plain HTTP only. It trusts no CA, because loading them takes 30 ms."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    return httpx.AsyncClient(base_url=base_url, timeout=timeout_s, verify=context, trust_env=False)
