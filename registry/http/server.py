"""The HTTP server: listens on every configured address and closes connections that time out.

A `Listener` accepts connections and gives each to uvicorn's protocol (`LimitedProtocol`). The event
loop's own server would accept only one in each iteration, and would not count a connection during
its handshake. `uvicorn.Server` would also take over the agent's signals, and wake ten times a
second.
"""

import asyncio
import contextlib
import logging
import os
import socket
import ssl
from functools import partial
from typing import cast

import uvicorn
from starlette.types import ASGIApp
from uvicorn.server import ServerState

from registry.agent.facade import AgentFacade
from registry.agent.process import listen_sockets
from registry.agent.process.collector import RequestCollections
from registry.agent.process.listen_sockets import ListenAddress, OpenSockets, open_socket
from registry.config.tls import server_context
from registry.errors import ConfigError
from registry.http.app import application_routes, build_routes, create_application
from registry.http.connections.admission import Admission, ConnectionLimit
from registry.http.connections.deadlines import Deadlines
from registry.http.connections.flood_filter import area_of, verdict_of
from registry.http.connections.memory import ClientMemory
from registry.http.connections.protocol import LimitedProtocol
from registry.http.connections.relay import PipelineRelay
from registry.http.connections.tls import HttpsContext
from registry.http.dispatch.pipeline import RequestPipeline
from registry.http.extensions import HttpExtension, http_hook
from registry.membership.addresses import format_address
from registry.runtime.listener import Accepted, Listener, Screen
from registry.runtime.pacing.admission import running_lanes
from registry.runtime.pacing.bursts import BurstQueue
from registry.values.sizes import limits
from registry.values.text.durations import SECOND

logger = logging.getLogger("registry.http")

#: How long `drain` waits for requests in progress, in seconds.
DRAIN_S = 1.0

#: How long `stop` waits for requests that arrived after `drain`, in seconds. The port is already
#: closed then.
STOP_S = 0.1

#: Connections whose deadlines are checked per loop iteration, which takes about a millisecond.
_SWEPT_PER_ITERATION = 500


class HttpServer:
    """Serves the API of one agent.

    `start` opens all listeners or none. It raises `ConfigError` with one line that names the
    address and the remedy. `drain` lets requests finish, `stop` cancels the rest. `sockets` are
    already open and are used instead of new ones (`listen_sockets`). Tests pass `listeners` to
    replace the configured ones.
    """

    def __init__(
        self,
        agent: AgentFacade,
        *,
        sockets: OpenSockets | None = None,
        listeners: list[ListenAddress] | None = None,
        deadlines: Deadlines | None = None,
        request_pipeline: RequestPipeline | None = None,
    ) -> None:
        self.agent = agent
        configured = listen_sockets.configured_listeners(agent.config)
        self.listeners = configured if listeners is None else listeners
        self._sockets: OpenSockets = {} if sockets is None else sockets
        given = agent.config.http_config
        self.deadlines = deadlines or Deadlines(
            head_s=given.read_header_timeout_ns / SECOND, idle_s=given.idle_timeout_ns / SECOND
        )
        self.limit = ConnectionLimit(agent.config.limits.http_max_conns_per_client)
        extensions = agent.plugins.from_features(http_hook, agent)
        self.request_pipeline = request_pipeline or _create_pipeline(agent, extensions)
        self._bursts = BurstQueue(RequestCollections().count)
        self.memory = ClientMemory()
        head_limit = _head_limit(given.max_header_bytes)
        self.application = create_application(self.request_pipeline, extensions)
        self._admission = partial(Admission, self.limit, self._bursts, running_lanes())
        self.state = ServerState()
        config = _uvicorn_config(self.application)
        self._protocol = partial(
            LimitedProtocol, config, self.state, self.deadlines, head_limit, self.memory
        )
        self.drain_s = DRAIN_S
        self._servers: list[Listener] = []
        self._sweeper: asyncio.TimerHandle | None = None
        self._late: set[asyncio.Task[None]] = set()
        #: TLS settings of new connections, or None if no listener uses TLS.
        self._tls: HttpsContext | None = None
        #: The bound addresses, filled by `start`: `(address, port)`, or the path of a unix socket.
        self.addresses: list[tuple[str, int] | str] = []

    @property
    def port(self) -> int:
        """Port of the first TCP listener, or 0 if there is none."""
        return next((item[1] for item in self.addresses if isinstance(item, tuple)), 0)

    def relay(self) -> PipelineRelay:
        """Return the `context.http` of plugins. Call it on the agent's event loop."""
        loop = asyncio.get_running_loop()
        return PipelineRelay(self.request_pipeline, self.memory.requests, loop)

    def configure(self, agent: AgentFacade) -> None:
        """Apply the settings that can change without a restart."""
        self.agent = agent
        self.limit.maximum = agent.config.limits.http_max_conns_per_client
        self.request_pipeline.configure(agent)
        plugins = agent.plugins
        if plugins.generation != self.request_pipeline.plugin_generation:
            extensions = plugins.from_features(http_hook, agent)
            self.request_pipeline.install(build_routes(extensions))
            self.application.routes = application_routes(self.request_pipeline, extensions)
        if self._tls is not None:
            self._renew_certificate(self._tls)

    def _tls_context(self) -> ssl.SSLContext:
        """Return the TLS context of a listener, which gives each connection the newest certificate.

        Without a certificate, the port is open but every handshake fails. Test servers of client
        libraries are configured like this and use the plain port. Raise `ConfigError` if the
        certificate or key is unusable.
        """
        config = self.agent.config
        if self._tls is None:
            self._tls = HttpsContext(ssl.PROTOCOL_TLS_SERVER)
            self._tls.current = server_context(config)
        return self._tls

    def _renew_certificate(self, tls: HttpsContext) -> None:
        """Read the certificate files again: a renewed certificate usually has the same path."""
        try:
            tls.current = server_context(self.agent.config)
        except ConfigError as error:  # the files were valid when the reload began
            logger.error("could not renew the HTTPS certificate: error=%s", error)

    async def start(self) -> None:
        try:
            await self.request_pipeline.open()
            for listener in self.listeners:
                await self._listen(listener)
        except BaseException:
            await self.stop()
            raise
        self._sweep()

    async def _listen(self, listener: ListenAddress) -> None:
        config = self.agent.config
        context = self._tls_context() if listener.tls else None
        sock = self._sockets.pop(listener, None) or open_socket(listener, config.unix_sockets)
        try:
            self._servers.append(self._listener(sock, context, listener.is_on_loopback))
        except BaseException:
            sock.close()
            raise
        name = sock.getsockname()
        if sock.family == socket.AF_UNIX:
            self.addresses.append(name)
        else:
            self.addresses.append((name[0], name[1]))
            name = format_address(name[:2])
        logger.info("Started HTTP server: address=%s tls=%s", name, str(listener.tls).lower())

    def _listener(
        self, sock: socket.socket, context: ssl.SSLContext | None, is_on_loopback: bool
    ) -> Listener:
        def make(accepted: Accepted) -> LimitedProtocol:
            return self._protocol(accepted, self._admission(accepted), is_on_loopback)

        verdict = partial(verdict_of, self.request_pipeline, self.limit)
        return Listener(
            "HTTP",
            sock,
            make,
            opening_per_address_max=self.limit.opening_max,
            tls=context,
            handshake_s=self.agent.config.limits.https_handshake_timeout_ns / 1e9,
            screen=None if context else Screen(verdict, area_of),
        )

    async def run(self) -> None:
        """Wait until cancelled. Connections run by themselves."""
        await asyncio.get_running_loop().create_future()

    async def drain(self) -> None:
        """Wait until the requests in progress are answered, for `drain_s` at most.

        The server still accepts new requests meanwhile, so that its port is closed for as short a
        time as possible while an agent restarts. Only blocking queries take longer; `stop` cancels
        them. Endless responses end at once, which tells their clients to reconnect.
        """
        self._start_all()
        for task in self.request_pipeline.endless:
            task.cancel()
        if under_way := set(self.state.tasks):
            _, self._late = await asyncio.wait(under_way, timeout=self.drain_s)

    async def stop(self) -> None:
        """Close the listeners, give the last requests `STOP_S` to finish, then cancel them."""
        self._start_all()
        if self._sweeper is not None:
            self._sweeper.cancel()
            self._sweeper = None
        for server, address in zip(self._servers, self.addresses, strict=False):
            server.close()
            if isinstance(address, str):
                with contextlib.suppress(OSError):
                    os.unlink(address)
        for connection in self._connections():
            connection.shutdown()
        for task in self._late:
            task.cancel()
        if tasks := set(self.state.tasks):
            await asyncio.wait(tasks, timeout=STOP_S)
            late = set(self.state.tasks)  # also pipelined requests that have started meanwhile
            for task in late:
                task.cancel()
            await asyncio.gather(*late, return_exceptions=True)
        for connection in self._connections():
            connection.transport.abort()
        self._servers.clear()
        await self.request_pipeline.close()

    def _start_all(self) -> None:
        """Start all queued requests, because a stopping server waits only for started requests."""
        self._bursts.end()
        for connection in self._connections():
            connection.admission.start_now()

    def _connections(self) -> list[LimitedProtocol]:
        return cast("list[LimitedProtocol]", [*self.state.connections])

    def _sweep(self) -> None:
        """Close expired connections. Repeat every `sweep_s`."""
        loop = asyncio.get_running_loop()
        _close_expired(self._connections())
        self._sweeper = loop.call_later(self.deadlines.sweep_s, self._sweep)


def _close_expired(connections: list[LimitedProtocol]) -> None:
    loop = asyncio.get_running_loop()
    now_s = loop.time()
    for connection in connections[-_SWEPT_PER_ITERATION:]:
        if connection in connection.connections:
            connection.close_if_expired(now_s)
    del connections[-_SWEPT_PER_ITERATION:]
    if connections:
        loop.call_soon(_close_expired, connections)


def _create_pipeline(agent: AgentFacade, extensions: list[HttpExtension]) -> RequestPipeline:
    interceptors = [create(agent) for each in extensions for create in each.interceptors]
    return RequestPipeline(agent, build_routes(extensions), interceptors)


def _head_limit(max_header_bytes: int) -> limits.Limit:
    """Return the size limit of a request's head. As in Consul, it is at least 4 KiB."""
    if max_header_bytes <= 0:
        return limits.HEAD
    return limits.HEAD._replace(maximum=max(max_header_bytes, 4096))


def _uvicorn_config(application: ASGIApp) -> uvicorn.Config:
    config = uvicorn.Config(
        application,
        interface="asgi3",
        http=LimitedProtocol,
        ws="none",
        lifespan="off",
        workers=1,  # or uvicorn would read `WEB_CONCURRENCY`
        log_config=None,
        proxy_headers=False,  # a client must not choose its address with `X-Forwarded-For`
    )
    config.load()
    return config
