"""HTTP clients, shared by health checks and watch handlers."""

from __future__ import annotations

import asyncio
import os
import re
import socket
import ssl
from contextlib import aclosing
from typing import TYPE_CHECKING

import msgspec

from registry.agent.output import OutputTail
from registry.config.tls import issued_file, load_authorities
from registry.config.values import AgentConfig
from registry.redaction import INVALID_URL, redact_urls

if TYPE_CHECKING:
    import httpx

REDIRECTS_MAX = 10

_PORTS = {"http": 80, "https": 443}

#: OpenSSL's reasons if the server speaks plain HTTP.
_PLAIN_HTTP = frozenset({"WRONG_VERSION_NUMBER", "HTTP_REQUEST", "RECORD_LAYER_FAILURE"})

_ERRNO = re.compile(r"\[Errno (\d+)\]")


class ClientTls(msgspec.Struct, frozen=True):
    """The files of the agent's certificate, for `enable_agent_tls_for_checks`; "" = not set."""

    ca_file: str = ""
    ca_path: str = ""
    cert_file: str = ""
    key_file: str = ""
    is_issued: bool = False  # by `auto_encrypt`, so the file is missing at first


def client_tls(config: AgentConfig) -> ClientTls | None:
    """Checks use the files of the port between agents, as in Consul."""
    if not config.enable_agent_tls_for_checks:
        return None
    rpc = config.tls.internal_rpc
    if config.auto_encrypt.tls:
        return ClientTls(rpc.ca_file, rpc.ca_path, str(issued_file(config)), is_issued=True)
    return ClientTls(rpc.ca_file, rpc.ca_path, rpc.cert_file, rpc.key_file)


class HttpClients:
    """Two shared HTTP clients: one verifies certificates, the other does not.

    The first `get` imports httpx and reads the certificates in a thread. Both take tens of
    milliseconds, which an agent without HTTP checks does not need to spend.
    """

    def __init__(self, tls: ClientTls | None = None) -> None:
        self._tls = tls
        self._clients: dict[bool, httpx.AsyncClient] = {}
        self._contexts: dict[tuple[bool, str], ssl.SSLContext] = {}
        self._making = asyncio.Lock()

    def configure(self, tls: ClientTls | None) -> None:
        """Use these files from the next check on, and read them again, as they may have been
        renewed.

        The old clients need not be closed: they keep no idle connections, and running checks may
        still use them.
        """
        self._tls, self._clients, self._contexts = tls, {}, {}

    async def get(self, *, verify: bool) -> httpx.AsyncClient:
        async with self._making:
            clients = self._clients  # `configure` may replace it during the wait
            if verify not in clients:
                clients[verify] = await asyncio.to_thread(self._make, verify)
            return clients[verify]

    async def tls_context(self, *, verify: bool, protocol: str = "") -> ssl.SSLContext:
        """Return a TLS context for connections other than HTTP requests.

        `protocol` is the protocol to negotiate (ALPN).
        """
        async with self._making:
            contexts = self._contexts
            if (verify, protocol) not in contexts:
                context = await asyncio.to_thread(self._ssl_context, verify)
                if protocol:
                    context.set_alpn_protocols([protocol])
                contexts[verify, protocol] = context
            return contexts[verify, protocol]

    def _make(self, verify: bool) -> httpx.AsyncClient:
        import httpx

        return httpx.AsyncClient(
            verify=self._ssl_context(verify),
            follow_redirects=True,
            max_redirects=REDIRECTS_MAX,
            timeout=None,  # the caller sets a deadline
            trust_env=False,  # a check tests its target, not a proxy
            # A new connection per run: a target that accepts no connections any more must not look
            # healthy.
            limits=httpx.Limits(max_connections=None, max_keepalive_connections=0),
        )

    def _ssl_context(self, verify: bool) -> ssl.SSLContext:
        tls = self._tls or ClientTls()
        if tls.ca_file or tls.ca_path:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # it may be an intermediate
            load_authorities(context, tls.ca_file)
            load_authorities(context, tls.ca_path)
        else:
            context = ssl.create_default_context()
        if tls.cert_file and (not tls.is_issued or os.path.exists(tls.cert_file)):
            context.load_cert_chain(tls.cert_file, tls.key_file or None)
        if not verify:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        return context

    async def aclose(self) -> None:
        clients, self._clients = list(self._clients.values()), {}
        for client in clients:
            await client.aclose()


async def send(
    client: httpx.AsyncClient, request: httpx.Request, body: OutputTail, *, follow: bool = True
) -> httpx.Response:
    """Send a request, `follow` redirects, and keep the end of the response in `body`."""
    async with aclosing(await client.send(request, stream=True, follow_redirects=follow)) as answer:
        async for chunk in answer.aiter_bytes():
            body.write(chunk)
    return answer


def reason_of(error: BaseException) -> str:
    """Return the reason of a failed request, in the words of Consul.

    Connection errors hide the operating system's error, so this looks for it in the chain of
    causes.
    """
    import httpx

    host, address = _target_of(error)
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, BaseExceptionGroup):
            cause = cause.exceptions[0]
            continue
        if isinstance(cause, ssl.SSLError):
            if cause.reason in _PLAIN_HTTP:
                return "http: server gave HTTP response to HTTPS client"
            return f"tls: {cause.reason or cause}".lower()
        if isinstance(cause, socket.gaierror):
            return f"dial tcp: lookup {host}: no such host"
        if isinstance(cause, OSError) and cause.errno:
            text = os_error_text(cause)
            if isinstance(error, httpx.ConnectError):
                return f"dial tcp {address}: connect: {text}"
            return f"{address}: {text}"
        cause = cause.__cause__ or cause.__context__
    if isinstance(error, httpx.TooManyRedirects):
        return f"stopped after {REDIRECTS_MAX} redirects"
    if isinstance(error, httpx.RemoteProtocolError) and "without sending" in str(error):
        return "EOF"
    if isinstance(error, httpx.LocalProtocolError | UnicodeEncodeError):  # they quote the value
        return "net/http: invalid header field: look for a line end or a special character"
    if isinstance(error, httpx.InvalidURL) or "location header" in str(error):
        return INVALID_URL
    return redact_urls(str(error)) or type(error).__name__


def _target_of(error: BaseException) -> tuple[str, str]:
    """Return host, and host with port, of the failed request; "" if there was no request."""
    import httpx

    try:
        url = error.request.url if isinstance(error, httpx.RequestError) else httpx.URL()
    except RuntimeError:  # it failed before there was a request
        return "", ""
    port = url.port or _PORTS.get(url.scheme, 0)
    return url.host, f"[{url.host}]:{port}" if ":" in url.host else f"{url.host}:{port}"


def os_error_text(error: OSError) -> str:
    """Return the operating system's text for the error.

    If several connection attempts failed (IPv4 and IPv6), this is the error of the first.
    """
    number = error.errno
    if number is None and (found := _ERRNO.search(str(error))):
        number = int(found.group(1))
    return os.strerror(number).lower() if number else str(error)
