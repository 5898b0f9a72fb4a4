"""Accepts Consul's connections on the server port. The first byte selects the protocol.

If that byte selects TLS, a second protocol byte follows the handshake.
"""

import asyncio
import enum
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from importlib import import_module
from typing import Final

from registry.errors import Rejected
from registry.hooks import PluginContext, ServerConnection

from ..settings import Settings, read_authorities
from .caller import ConsulClient
from .memory import Memory
from .messages import Request
from .methods import METHODS, CallError, answer, counted
from .single_stream import SingleStream
from .snapshots import serve_snapshot
from .streams import Streams
from .yamux import Yamux


class Kind(enum.IntEnum):
    PLAIN = 0
    RAFT = 1
    TLS = 3
    YAMUX = 4
    SNAPSHOT = 5
    APPLICANT = 7  # PLAIN inside TLS, for a client that asks for its first certificate
    GRPC = 8


_APPLICANT_METHOD: Final = "AutoEncrypt.Sign"
_APPLICANT_BYTES_MAX: Final = 64 << 10

#: The number of connections of each agent; several agents may share a process.
_open = Counter[PluginContext]()


async def serve(kind: int, context: PluginContext[Settings], connection: ServerConnection) -> None:
    """Serve a connection whose first byte was `kind`."""
    if not context.settings.bridge:
        raise Rejected("it is a Consul agent, and plugins.settings.consul-move.bridge is false")
    received = b""
    if kind == Kind.APPLICANT:
        await connection.start_tls(is_applicant=True)
    elif kind == Kind.TLS:
        await connection.start_tls(authorities=await _further_authorities(context, connection))
        if not (received := await connection.read()):
            return
        kind = received[0]
        received = received[1:]
        if kind in (Kind.TLS, Kind.APPLICANT):
            raise Rejected("it starts TLS within TLS")
    if kind == Kind.RAFT:
        raise Rejected("it is a Consul server, which cannot be in this cluster; stop it")
    if kind not in list(Kind):
        raise Rejected("it speaks a protocol that Consul's clients do not use")
    await connection.establish()
    caller = ConsulClient(connection.address, Memory(connection.hold))
    is_applicant = kind == Kind.APPLICANT
    with _counted(context, Kind(kind)):
        if kind == Kind.SNAPSHOT:
            await serve_snapshot(context, caller, connection, received)
            return
        if kind == Kind.GRPC:
            # Imported only now: gRPC's libraries take some MiB, and clients before 1.10 do not need
            # them.
            services = await asyncio.to_thread(import_module, ".grpc.services", __package__)
            await services.serve_grpc(context, caller, connection, received)
            return
        await Streams(
            connection,
            caller.memory,
            Yamux() if kind == Kind.YAMUX else SingleStream(),
            partial(_answer_applicant if is_applicant else _answer, context, caller),
            request_bytes_max=_APPLICANT_BYTES_MAX
            if is_applicant
            else connection.request_bytes_max,
        ).run(received)


async def _further_authorities(
    context: PluginContext[Settings], connection: ServerConnection
) -> str:
    if not (file := context.settings.client_ca_file):
        return ""
    try:
        return await asyncio.to_thread(read_authorities, file)
    except ValueError as error:
        connection.warn(str(error))
        return ""


@contextmanager
def _counted(context: PluginContext, kind: Kind) -> Iterator[None]:
    context.metrics.count("accepted", kind=kind.name.lower())
    _open[context] += 1
    context.metrics.gauge("connections", _open[context])
    try:
        yield
    finally:
        _open[context] -= 1
        context.metrics.gauge("connections", _open[context])
        if not _open[context]:
            del _open[context]


async def _answer_applicant(
    context: PluginContext, caller: ConsulClient, request: Request
) -> bytes:
    if request.head.method == _APPLICANT_METHOD:
        return await _answer(context, caller, request)
    return request.reply(error=f"a caller without a certificate can only call {_APPLICANT_METHOD}")


async def _answer(context: PluginContext, caller: ConsulClient, request: Request) -> bytes:
    method = request.head.method
    try:
        with counted(context, caller, method if method in METHODS else "unknown"):
            return request.reply(await answer(context, caller, method, request.arguments))
    except CallError as error:
        return request.reply(error=str(error) or "the call has failed")
