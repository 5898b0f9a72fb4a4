"""Hands connections that speak another protocol, such as Consul's RPC, to a plugin.

The server port recognizes the protocol by the first byte. The plugin then serves the socket on its
own event loop, through a `ForeignConnection`, so its I/O and TLS do not hold up the agent's loop. A
`ForeignSession` stays on the agent's loop, to count the connection and to end it.
`registry.hooks.ServerConnection` documents the methods that the plugin uses.
"""

import asyncio
import logging
import socket
import ssl
import threading
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Protocol

from registry.errors import LocalProtocolError, RegistryError, Rejected, RemoteProtocolError
from registry.rpc.security import RpcSecurity
from registry.rpc.settings import CALLS_SCALE, RpcServerSettings
from registry.runtime.exceptions import in_own_task
from registry.runtime.fairness.budget import Budget, Claim, expire
from registry.runtime.fairness.call_budget import CallBudget
from registry.runtime.fairness.flow_keys import FlowKey, current_caller
from registry.runtime.fairness.priority import Priority
from registry.runtime.listener import Accepted
from registry.runtime.tasks import run_on, task_group

if TYPE_CHECKING:
    from registry.rpc.encryption.tls_layer import TlsLayer

logger = logging.getLogger("registry.rpc")


#: The most bytes read or written at a time.
_CHUNK_BYTES = 64 << 10


class ForeignProtocol(Protocol):
    """A plugin's handler for a protocol. Handlers with the same `owner` share an event loop."""

    @property
    def owner(self) -> str: ...

    async def serve(self, connection: ForeignConnection) -> str:
        """Await `connection.run` on the owner's loop, and return its result."""
        ...

    def outdated_error(self) -> str | None:
        """Return why the caller must connect again, or None."""
        ...


#: Returns the protocol for a first byte, or None.
FindProtocol = Callable[[int], ForeignProtocol | None]


class _Budgets:
    """The limits shared by all connections of one plugin. Only its event loop may use them."""

    def __init__(self, settings: RpcServerSettings) -> None:
        self.calls = CallBudget(CALLS_SCALE)
        self.unfinished = Budget(settings.unfinished_bytes_max, "unfinished requests")
        self.unsent = Budget(settings.unsent_bytes_max, "unread answers")


class ForeignCallers:
    """The connections on the server port that plugins serve, in protocols other than our RPC."""

    def __init__(
        self,
        settings: RpcServerSettings,
        security: RpcSecurity,
        log_refusal: Callable[[str, str], None],
    ) -> None:
        self.settings = settings
        self.security = security
        self.log_refusal = log_refusal
        self.sessions: dict[ForeignSession, asyncio.Task[None]] = {}
        #: Established foreign connections per address, counted apart from our own RPC connections.
        self.established = Counter[str]()
        self._budgets: dict[str, _Budgets] = {}

    def budgets_of(self, owner: str) -> _Budgets:
        if owner not in self._budgets:
            self._budgets[owner] = _Budgets(self.settings)
        return self._budgets[owner]


class ForeignSession:
    """The agent's side of a connection that a plugin serves. It owns `sock` and `accepted`."""

    def __init__(
        self,
        callers: ForeignCallers,
        protocol: ForeignProtocol,
        accepted: Accepted,
        sock: socket.socket,
        received: bytes,
        tasks: asyncio.TaskGroup,
    ) -> None:
        self._callers = callers
        self._protocol = protocol
        self._accepted = accepted
        self.loop = asyncio.get_running_loop()
        self.settings = callers.settings
        self.security = callers.security
        self.host, port = accepted.peer
        #: Identifies this caller when resources are shared fairly. It includes the port, because
        #: several agents may have one IP address.
        self.path: FlowKey = (*accepted.caller, f"{self.host}:{port}")
        self.budgets = callers.budgets_of(protocol.owner)
        self._connection = ForeignConnection(self, sock, received)
        self._is_established = self._is_outdated = False
        #: The arguments of `start_tls`: (is_applicant, authorities).
        self._tls_choice = False, ""
        callers.sessions[self] = task = tasks.create_task(self._serve())
        task.add_done_callback(self._ended)
        accepted.close_with(task.cancel)

    async def _serve(self) -> None:
        current_caller.set(self.path)
        with suppress(RegistryError):  # the plugin is busy, or its failure was already reported
            if refusal := await self._protocol.serve(self._connection):
                self.warn(f"caller refused: {refusal}")

    def warn(self, text: str) -> None:
        self._callers.log_refusal(self.host, text)

    def _ended(self, task: asyncio.Task[None]) -> None:
        del self._callers.sessions[self]
        self._connection.close_unless_running()
        self._accepted.release()
        if self._is_established:
            self._callers.established[self.host] -= 1
            if not self._callers.established[self.host]:
                del self._callers.established[self.host]

    def end(self) -> None:
        self._accepted.abort()

    def say_goodbye(self, reason: str) -> None:
        logger.debug("ending a connection: peer=%s reason=%s", self.host, reason)
        self._connection.announce_end()

    def check(self) -> None:
        """End the connection if the peer is silent, or its certificate is no longer valid."""
        if self._is_outdated or self._connection.idle_s > self.settings.silence_max_s:
            self.end()
        elif reason := self._protocol.outdated_error() or self._tls_error():
            # Let open calls finish until the next check. The caller can reconnect and authenticate
            # again.
            self._is_outdated = True
            self.say_goodbye(reason)

    def _tls_error(self) -> str | None:
        if (layer := self._connection.tls) is None:
            return None
        return layer.outdated_error(self._context(*self._tls_choice), time.time())

    def _context(self, is_applicant: bool, authorities: str) -> ssl.SSLContext | None:
        rules = self.security.rules
        if is_applicant:
            return rules.accepting_applicants
        if rules.accepts_only_tls and self.security.accepting_foreign is not None:
            return self.security.accepting_foreign(authorities)
        return rules.accepting

    # Called by the connection, through `run_on`

    async def tls_context(self, is_applicant: bool, authorities: str) -> ssl.SSLContext:
        if (context := self._context(is_applicant, authorities)) is None:
            missing = "auto_encrypt.allow_tls" if is_applicant else "usable cert_file"
            raise Rejected(f"it uses TLS, and this server has no {missing}")
        self._tls_choice = is_applicant, authorities
        return context

    async def establish(self, *, is_encrypted: bool) -> None:
        if self.security.rules.accepts_only_tls and not is_encrypted:
            raise Rejected("it does not use TLS, which verify_incoming requires")
        if 0 < self.settings.connections_per_address_max <= self._callers.established[self.host]:
            raise Rejected(
                "too many connections from this address (limits.rpc_max_conns_per_client)"
            )
        if self in self._callers.sessions:
            self._is_established = True
            self._callers.established[self.host] += 1
            self._accepted.establish("foreign")


class ForeignConnection:
    """A connection as the plugin sees it. Implements `registry.hooks.ServerConnection`."""

    def __init__(self, session: ForeignSession, sock: socket.socket, received: bytes) -> None:
        self._session = session
        self._socket = sock
        self.address = session.host
        self.request_bytes_max = session.settings.limits.request_bytes_max
        self.tls: TlsLayer | None = None
        #: Bytes from the socket that nothing has handled yet.
        self._received = received[1:]
        #: Plain text that arrived with the end of the TLS handshake.
        self._plain = b""
        self._is_established = False
        self._calls_open = 0
        self._active_at = time.monotonic()
        self._writing = asyncio.Lock()
        self._ending = asyncio.Event()
        self._is_ending = False
        self._loop: asyncio.AbstractEventLoop | None = None
        #: The event loop that acquires this lock closes the socket. So the agent's loop never
        #: closes a socket that the plugin's loop still watches.
        self._ownership = threading.Lock()
        self._limit: asyncio.Timeout | None = None
        self._unfinished = Claim(session.budgets.unfinished, session.path, self._displaced)
        self._unsent = Claim(session.budgets.unsent, session.path, self._displaced)

    async def run(self, serve: Callable[[], Coroutine[Any, Any, None]]) -> str:
        """Await `serve`, and close the socket. Returns why the caller was refused, or ""."""
        if not self._ownership.acquire(blocking=False):
            return ""
        self._loop = asyncio.get_running_loop()
        refusal = ""
        try:
            async with (
                asyncio.timeout(self._session.settings.handshake_timeout_s) as self._limit,
                task_group() as group,  # unwraps an exception group into a single error
            ):
                group.create_task(in_own_task(serve))
            if self._is_established:
                await self._linger()
        except (Rejected, RemoteProtocolError) as error:
            refusal = str(error)
        except ConnectionError, TimeoutError:
            pass
        finally:
            self._unfinished.release()
            self._unsent.release()
            self._socket.close()
        return refusal

    async def _linger(self) -> None:
        """Wait for the caller to close its side, and discard its bytes (RFC 9112, section 9.6).

        Closing a socket with unread bytes resets it, which discards the end of the reply.
        """
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)
        async with asyncio.timeout(self._session.settings.handshake_timeout_s) as self._limit:
            while await self._receive():
                pass

    def _displaced(self) -> None:
        assert self._limit is not None, "claims are made within `run`"
        expire(self._limit)

    async def start_tls(self, *, is_applicant: bool = False, authorities: str = "") -> None:
        from registry.rpc.encryption.tls_layer import TlsLayer  # imported only if needed

        if self.tls is not None:
            raise Rejected("it starts TLS within TLS")
        choosing = self._session.tls_context(is_applicant, authorities)
        self.tls = tls = TlsLayer(await run_on(choosing, self._session.loop), half_closes=True)
        while not tls.is_open:
            if not (data := await self._receive()):
                raise ConnectionResetError("closed during the TLS handshake")
            self._plain = await self._decrypt(tls, data)

    async def establish(self) -> None:
        assert self._limit is not None, "`serve` runs within `run`"
        if self._is_established:
            raise LocalProtocolError("the connection is established already")
        is_encrypted = self.tls is not None and self.tls.is_open
        await run_on(self._session.establish(is_encrypted=is_encrypted), self._session.loop)
        if not self._limit.expired():
            self._limit.reschedule(None)
        self._is_established = True

    async def read(self) -> bytes:
        if (tls := self.tls) is None:
            return await self._receive()
        plain, self._plain = self._plain, b""
        while not plain and not tls.has_ended and (data := await self._receive()):
            plain = await self._decrypt(tls, data)
        return plain

    async def _receive(self) -> bytes:
        data, self._received = self._received, b""
        if not data:
            # Let other tasks run: `sock_recv` never yields while data keeps arriving.
            await asyncio.sleep(0)
            try:
                data = await asyncio.get_running_loop().sock_recv(self._socket, _CHUNK_BYTES)
            except OSError as error:
                raise ConnectionError(str(error)) from error
            self._active_at = time.monotonic()
        return data

    async def _decrypt(self, tls: TlsLayer, data: bytes) -> bytes:
        was_open = tls.is_open
        try:
            return tls.receive(data)
        finally:
            if not was_open:  # send the handshake's reply, or the alert that explains its failure
                with suppress(ConnectionError):
                    await self._send(b"")

    async def write(self, data: bytes) -> None:
        for start in range(0, len(data), _CHUNK_BYTES):
            await self._send(data[start : start + _CHUNK_BYTES])

    async def _send(self, data: bytes) -> None:
        async with self._writing:
            data = data if self.tls is None else self.tls.send(data)
            try:
                async with asyncio.timeout(self._session.settings.silence_max_s):
                    await asyncio.get_running_loop().sock_sendall(self._socket, data)
            except OSError as error:
                raise ConnectionError(str(error) or "the caller does not read") from error

    def hold(self, *, unfinished_bytes: int, unsent_bytes: int) -> None:
        self._validate_established()
        # Claim memory only while the socket is open: afterwards nothing would release it.
        if self._socket.fileno() >= 0:
            self._unfinished.resize(unfinished_bytes)
            self._unsent.resize(unsent_bytes)

    async def call[T](
        self, size: int, work: Callable[[], Awaitable[T]], *, blocks: bool = False
    ) -> T:
        self._validate_established()
        before = current_caller.set(self._session.path)
        priority = Priority.BLOCKING if blocks else Priority.NORMAL
        self._calls_open += 1
        try:
            return await self._session.budgets.calls.run(size, work, priority)
        finally:
            self._active_at = time.monotonic()
            self._calls_open -= 1
            current_caller.reset(before)

    def _validate_established(self) -> None:
        if not self._is_established:
            raise LocalProtocolError("call establish first")

    def warn(self, text: str) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self._session.loop.call_soon_threadsafe(self._session.warn, text)

    async def ending(self) -> None:
        if not self._is_ending:
            await self._ending.wait()

    # Called on the agent's event loop

    @property
    def idle_s(self) -> float:
        return 0.0 if self._calls_open else time.monotonic() - self._active_at

    def announce_end(self) -> None:
        self._is_ending = True
        if self._loop is not None:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._ending.set)

    def close_unless_running(self) -> None:
        if self._ownership.acquire(blocking=False):
            self._socket.close()
