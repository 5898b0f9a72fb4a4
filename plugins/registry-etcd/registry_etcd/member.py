"""A gRPC connection to one etcd member. It handles TLS and login, and shortens error messages."""

import asyncio
import re
import ssl
import time
from collections.abc import AsyncGenerator
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from urllib.parse import urlsplit

import grpc  # type: ignore[import-untyped]

from registry.errors import RegistryError
from registry.plugin_api import load_certificate, set_peer_rules

from . import wire
from .settings import Settings

_OPTIONS = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_retries", 0),
    # A new channel connects at once, without the back-off of earlier channels.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.max_receive_message_length", 16 << 20),
    # Pings find a dead connection under an idle watch. etcd rejects more than one in 5 s.
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.ping_timeout_ms", 5_000),
    ("grpc.http2.max_pings_without_data", 0),
)

#: With this header, a member without a leader rejects calls and ends watches.
_NEEDS_LEADER = ("hasleader", "true")

#: The errors after which we log in and retry. The retry is safe, because etcd has not executed the
#: request.
_NEEDS_LOGIN = ("invalid auth token", "revision of auth store is old", "user name is empty")

#: The pause after a refused login. Checking even a wrong password costs etcd about 0.1 s of CPU.
_LOGIN_PAUSE_S = 3.0

#: The time limit of a login. A login goes on even if its caller gives up, because on a busy etcd
#: each new attempt would slow down the next.
_LOGIN_LIMIT_S = 10.0

_REMEDIES = {
    "database space exceeded": (
        'etcd is out of space (NOSPACE); see "Space" in the README of registry-etcd'
    ),
    "permission denied": "the user needs the permission readwrite for the prefix",
    "user name is empty": "set user and password in plugins.settings.etcd",
    "authentication failed": "correct user and password in plugins.settings.etcd",
    "revision has been compacted": "another program compacts etcd",
    "request is too large": "start etcd with a --max-request-bytes of 1.5 MiB or more",
}


class EtcdError(RegistryError):
    """A call has failed. A write may have happened or not."""


class EtcdRefused(EtcdError):
    """etcd has rejected the call, so trying another member would not help."""


def read_quota_bytes(endpoint: str, settings: Settings) -> int:
    """Read a member's quota with `_read_metric`, its only source before etcd 3.6."""
    return _read_metric(endpoint, settings, b"etcd_server_quota_backend_bytes")


def read_file_bytes(endpoint: str, settings: Settings) -> int:
    """Read the size of a member's file with `_read_metric`, which needs no permission."""
    return _read_metric(endpoint, settings, b"etcd_mvcc_db_total_size_in_bytes")


def _read_metric(endpoint: str, settings: Settings, name: bytes) -> int:
    """Return a value from a member's `/metrics`, or 0 if it is unknown; blocks.

    Raises `TimeoutError` if the member is slow.
    """
    try:
        address = urlsplit(endpoint).netloc
        connection = HTTPConnection(address, timeout=1)
        if settings.uses_tls:
            context = set_peer_rules(ssl.create_default_context(cafile=settings.ca_file or None))
            if settings.cert_file:
                load_certificate(context, settings.cert_file, settings.key_file)
            connection = HTTPSConnection(address, timeout=1, context=context)
        with closing(connection):
            connection.request("GET", "/metrics")
            metrics = connection.getresponse().read(4 << 20)
            if found := re.search(rb"\n%s ([1-9][0-9.e+]*)\n" % name, metrics):
                return int(float(found[1]))
    except TimeoutError:
        raise
    except OSError, HTTPException, ValueError:
        pass  # /metrics may be unreachable behind a gRPC proxy
    return 0


def read_credentials(settings: Settings) -> grpc.ChannelCredentials:
    """Read the TLS files; blocks. They are first checked with `ssl`, for better error messages."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    names = f"ca_file {settings.ca_file}"
    try:
        if settings.ca_file:
            context.load_verify_locations(settings.ca_file)
        if settings.cert_file:
            names = f"cert_file {settings.cert_file} with key_file {settings.key_file}"
            load_certificate(context, settings.cert_file, settings.key_file)
        paths = settings.ca_file, settings.key_file, settings.cert_file
        contents = [Path(path).read_bytes() if path else None for path in paths]
    except OSError as error:
        raise EtcdError(f"cannot use {names}: {error.strerror}") from error
    return grpc.ssl_channel_credentials(*contents)


class EtcdMember:
    """A connection to one member, opened at the first call. All calls raise `EtcdError`."""

    def __init__(
        self, endpoint: str, settings: Settings, credentials: grpc.ChannelCredentials | None
    ) -> None:
        self.endpoint = endpoint
        self._settings = settings
        target = f"dns:///{urlsplit(endpoint).netloc}"
        if credentials is None:
            self._channel = grpc.aio.insecure_channel(target, _OPTIONS)
        else:
            self._channel = grpc.aio.secure_channel(target, credentials, _OPTIONS)
        self._token: str | None = None  # "" if etcd's authentication is off
        self._logging_in = asyncio.Lock()
        self._login: grpc.aio.UnaryUnaryCall | None = None  # kept until its result has been read
        self._refusal = ""
        self._next_login_s = 0.0
        self._watchers: set[asyncio.Task[object]] = set()
        self._calls = 0
        self._is_closed = False

    @property
    def is_logging_in(self) -> bool:
        return self._login is not None

    async def probe(self) -> None:
        """Raise `EtcdError` unless the member answers and has a leader. Needs no login."""
        read = wire.get(self._settings.prefix.encode() + b"probe", is_stale=True)
        with suppress(EtcdRefused):
            await self._send("KV/Txn", wire.transaction([], [read]))

    async def call(self, method: str, request: bytes) -> bytes:
        self._calls += 1
        try:
            if self._settings.user:
                return await self._send_as_user(method, request)
            return await self._send(method, request)
        finally:
            self._calls -= 1
            if self._is_closed:
                await self.close()

    async def watch(self, request: bytes) -> AsyncGenerator[list[wire.Pair]]:
        """Yield an empty list when the watch has started, then the written keys.

        It uses the token of the last call. `close` cancels the calling task.
        """
        start = self._channel.stream_stream("/etcdserverpb.Watch/Watch")
        stream = start(metadata=_headers(self._token))
        task = asyncio.current_task()
        assert task is not None
        self._watchers.add(task)
        try:
            with suppress(asyncio.InvalidStateError):  # the `read` below raises the real error
                await stream.write(request)
            while (message := await stream.read()) is not grpc.aio.EOF:
                reply = wire.watch_reply(message)
                if reply.is_cancelled:
                    raise self._error(f"the watch was cancelled: {reply.reason or 'compaction'}")
                yield reply.written
            raise self._error("the watch has ended")
        except grpc.aio.AioRpcError as error:
            raise self._error(error.details() or error.code().name) from error
        finally:
            self._watchers.discard(task)
            stream.cancel()

    async def close(self) -> None:
        """End the watches now, and the connection after the last call.

        Closing the connection earlier would make gRPC raise `CancelledError` in the running calls,
        which would end their tasks silently.
        """
        self._is_closed = True
        for task in self._watchers:
            # Cancel the task and not its stream: `write` hangs on a stream that is cancelled before
            # it starts.
            task.cancel()
        if not self._calls:
            await self._channel.close()

    async def _send_as_user(self, method: str, request: bytes) -> bytes:
        if (token := self._token) is not None:
            try:
                return await self._send(method, request, token)
            except EtcdError as error:
                if not any(text in str(error) for text in _NEEDS_LOGIN):
                    raise
        async with self._logging_in:
            if self._token == token:
                self._token = await self._log_in()
        return await self._send(method, request, self._token)

    async def _log_in(self) -> str:
        if time.monotonic() < self._next_login_s:
            raise EtcdRefused(self._refusal)
        if self._login is None:
            request = wire.login(self._settings.user, self._settings.password)
            self._login = self._start("Auth/Authenticate", request, limit_s=_LOGIN_LIMIT_S)
        # Wait for the status, not the reply, so that cancelling us leaves the login running.
        await self._login.code()
        login, self._login = self._login, None
        try:
            return wire.token(await self._reply(login))
        except EtcdRefused as error:
            self._refusal, self._next_login_s = str(error), time.monotonic() + _LOGIN_PAUSE_S
            raise
        except EtcdError as error:
            if "authentication is not enabled" in str(error):
                return ""  # go on without a token, so that authentication can be enabled later
            raise

    async def _send(self, method: str, request: bytes, token: str | None = None) -> bytes:
        return await self._reply(self._start(method, request, token))

    def _start(
        self, method: str, request: bytes, token: str | None = None, limit_s: float | None = None
    ) -> grpc.aio.UnaryUnaryCall:
        send = self._channel.unary_unary(f"/etcdserverpb.{method}")
        return send(request, metadata=_headers(token), timeout=limit_s)

    async def _reply(self, call: grpc.aio.UnaryUnaryCall) -> bytes:
        try:
            reply: bytes = await call
        except grpc.aio.AioRpcError as error:
            raise self._error(error.details() or error.code().name) from error
        return reply

    def _error(self, details: str) -> EtcdError:
        for text, remedy in _REMEDIES.items():
            if text in details:
                return EtcdRefused(f"{self.endpoint}: {text}: {remedy}")
        reason = " ".join(re.sub(r".*last error: [A-Z]+: (ipv\S+ )?", "", details).split())
        if "failed to connect" in details and "refused" not in reason:
            reason += " (check the address, http or https, and the certificates)"
        return EtcdError(f"{self.endpoint}: {reason}")


def _headers(token: str | None) -> tuple[tuple[str, str], ...]:
    return (_NEEDS_LEADER, ("token", token)) if token else (_NEEDS_LEADER,)
